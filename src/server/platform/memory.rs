//! The memory that the process may use.

use std::fs::read_to_string;
use std::path::Path;

const INHERITED_LIMIT: &str = "hierarchical_memory_limit ";

/// The least of the machine's memory and the limits of the process's cgroups, in bytes. `None` if
/// none is known.
pub(crate) fn memory_limit() -> Option<u64> {
    limit_under(Path::new("/"))
}

fn limit_under(root: &Path) -> Option<u64> {
    let read = |path: &str| read_to_string(root.join(path)).unwrap_or_default();
    let meminfo = read("proc/meminfo");
    let machine = meminfo.lines().find_map(|line| {
        let kib = line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB")?;
        kib.parse::<u64>().ok()?.checked_mul(1 << 10)
    });

    let mut limits: Vec<_> = machine.into_iter().collect();
    for line in read("proc/self/cgroup").lines() {
        let [_, controllers, group] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let (mount, files): (_, &[_]) = match controllers {
            "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        // The limit of any ancestor applies. In a container, the root is the container's cgroup.
        for group in Path::new(group).ancestors() {
            let file = |name| read(&format!("{mount}{}/{name}", group.display()));
            limits.extend(files.iter().filter_map(|name| file(name).trim().parse::<u64>().ok()));

            // With cgroup v1, this also has the limits of ancestors that a container cannot see.
            let statistics = file(&"memory.stat");
            let inherited =
                statistics.lines().filter_map(|line| line.strip_prefix(INHERITED_LIMIT));
            limits.extend(inherited.filter_map(|bytes| bytes.parse::<u64>().ok()));
        }
    }

    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        limit_under(root.path())
    }

    #[test]
    fn lowest_limit_applies() {
        let machine = ("proc/meminfo", "MemTotal:        4096 kB\nMemFree: 1 kB\n");
        let unified = ("proc/self/cgroup", "0::/pods/a\n");
        let unlimited = ("sys/fs/cgroup/pods/a/memory.max", "max\n");

        assert_eq!(limit(&[]), None);
        assert_eq!(limit(&[machine, unified, unlimited]), Some(4 << 20));

        let parent = ("sys/fs/cgroup/pods/memory.max", "1000\n");
        assert_eq!(limit(&[machine, unified, unlimited, parent]), Some(1_000));

        let legacy = ("proc/self/cgroup", "5:cpu,cpuacct:/x\n4:memory:/docker/b\n");
        let container = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "2000\n");
        assert_eq!(limit(&[machine, legacy, container]), Some(2_000));

        let task = ("sys/fs/cgroup/memory/memory.stat", "rss 1\nhierarchical_memory_limit 1500\n");
        assert_eq!(limit(&[machine, legacy, container, task]), Some(1_500));
    }
}
