//! A member's `/metrics` page, in Prometheus's text format.

#[derive(Clone, Debug, Default)]
pub(super) struct Metrics(Vec<Series>);

#[derive(Clone, Debug)]
pub(super) struct Series {
    name: String,
    labels: Vec<(String, String)>,
    pub value: f64,
}

impl Series {
    fn parse(line: &str) -> Option<Series> {
        let (name, mut rest) = line.split_at(line.find(['{', ' '])?);
        let mut labels = Vec::new();
        while let Some(pair) = rest.strip_prefix(['{', ',']) {
            let (label, quoted) = pair.split_once("=\"")?;
            let mut value = String::new();
            let mut chars = quoted.chars();
            loop {
                match chars.next()? {
                    '"' => break,
                    '\\' => value.push(chars.next().map(|c| if c == 'n' { '\n' } else { c })?),
                    other => value.push(other),
                }
            }
            labels.push((label.to_owned(), value));
            rest = chars.as_str();
        }

        let value = rest.trim_start_matches('}').split_whitespace().next()?.parse().ok()?;
        Some(Series { name: name.to_owned(), labels, value })
    }

    pub(crate) fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().find(|(label, _)| label == name).map(|(_, value)| value.as_str())
    }

    /// The value of a label that is a member ID.
    pub(crate) fn id(&self, label: &str) -> Option<u64> {
        u64::from_str_radix(self.label(label)?, 16).ok()
    }
}

/// The server that a member runs.
pub(super) struct Build {
    pub server: &'static str,
    pub version: String,
    /// Empty for etcd, whose metrics have none.
    pub commit: String,
}

impl Metrics {
    /// Ignores the lines that are not samples.
    pub(crate) fn parse(page: &str) -> Metrics {
        let samples = page.lines().filter(|line| !line.starts_with('#'));
        Metrics(samples.filter_map(Series::parse).collect())
    }

    pub(crate) fn series<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Series> {
        self.0.iter().filter(move |series| series.name == name)
    }

    /// The value of a metric without labels.
    pub(crate) fn value(&self, name: &str) -> Option<f64> {
        self.series(name).next().map(|series| series.value)
    }

    pub(crate) fn build(&self) -> Option<Build> {
        let label = |metric, name| Some(self.series(metric).next()?.label(name)?.to_owned());
        if let Some(version) = label("norn_build_info", "version") {
            let commit = label("norn_build_info", "commit").unwrap_or_default();
            return Some(Build { server: "Norn", version, commit });
        }
        let version = label("etcd_server_version", "server_version")?;
        Some(Build { server: "etcd", version, commit: String::new() })
    }

    /// The IDs of the peers that the member is connected to.
    pub(crate) fn active_peers(&self) -> impl Iterator<Item = u64> {
        let active = self.series("etcd_network_active_peers").filter(|peer| peer.value > 0.0);
        active.filter_map(|peer| peer.id("Remote"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connected_peers_are_active() {
        let metrics = "etcd_network_active_peers{Local=\"a\",Remote=\"b\"} 0\n\
                       etcd_network_active_peers{Local=\"a\",Remote=\"c\"} 1\n\
                       etcd_network_known_peers{Local=\"a\",Remote=\"d\"} 1\n";
        assert_eq!(Metrics::parse(metrics).active_peers().collect::<Vec<_>>(), [0xc]);
    }

    #[test]
    fn labels_may_hold_separators_and_escapes() {
        let page = "# HELP a 1\nb{x=\"\n<html>\na{file=\"x,} \\\"\\\\\",flag=\"f\"} 2e+03 17\n";
        let metrics = Metrics::parse(page);
        let [series] = &metrics.0[..] else { panic!("{metrics:?}") };
        assert_eq!([series.label("file"), series.label("flag")], [Some("x,} \"\\"), Some("f")]);
        assert_eq!(metrics.value("a"), Some(2000.0));
    }
}
