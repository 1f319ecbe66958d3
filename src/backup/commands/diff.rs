//! `diff`: the keys that differ between two points. Only they go to stdout.

use std::io::{BufWriter, Write as _};

use norn_archive::{History, KeyFilter};
use norn_command::exit::CommandResult;

use super::print;
use crate::arguments::{Arguments, failure};
use crate::store::Access;

pub(crate) async fn run(args: &Arguments) -> CommandResult {
    let from = args.selection("from")?;
    let to = args.selection("to")?;
    let selected = args.selected_keys()?.map(|selected| selected.filter);
    let filter = selected.unwrap_or_else(|| KeyFilter::default().prefix(b""));
    let (archive, host) = args.archive(Access::Read)?;

    let mut sets = Vec::new();
    for (label, selection) in [("From", from), ("To", to)] {
        let flag = format!("point: --{}", label.to_lowercase());
        let history = History::load_keys(&archive, selection).await;
        let history =
            history.map_err(|error| failure(error.to_string().replace("point: --to", &flag)))?;
        sets.push(history.keys_in(&filter).map_err(failure)?);
        host.end_progress();
        eprintln!("{label} {}", print::chosen(&history, selection.target));
    }

    let differences = sets[0].differences(&sets[1]);
    let mut out = BufWriter::new(std::io::stdout().lock());
    let with_values = args.line.bool("values");
    let written = differences
        .iter()
        .try_for_each(|difference| writeln!(out, "{}", print::difference(difference, with_values)));
    match written.and_then(|()| out.flush()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            norn_go::exit_with_sigpipe_status()
        }
        other => other.map_err(failure)?,
    }
    eprintln!("{}", print::counts(&differences));
    Ok(())
}
