//! Turns the output of `strace` into operations on a `MemDisk`.

use std::collections::VecDeque;
use std::path::Path;

use norn_storage::{Disk as _, DiskError, DiskOp, DiskRead as _, FileName, MemDisk};
use regex::Regex;

/// Successful calls of all threads, with whole strings in hexadecimal, and descriptors as paths.
pub(super) const STRACE_OPTIONS: [&str; 9] =
    ["-f", "-qq", "-z", "-y", "-xx", "-s", "1000000", "-e", "trace=%file,%desc"];

/// Calls that change no file.
const READS: [&str; 11] = [
    "close",
    "fadvise64",
    "fcntl",
    "flock",
    "fstat",
    "getdents64",
    "newfstatat",
    "pread64",
    "read",
    "readlink",
    "statx",
];

#[derive(Clone, Debug)]
pub(super) enum SystemCall {
    Change(DiskOp),
    /// The trace does not show whether this is a file or a directory.
    Sync(FileName),
}

impl SystemCall {
    pub(super) fn replay(&self, disk: &mut MemDisk) -> Result<(), DiskError> {
        match self.clone() {
            SystemCall::Change(op) => disk.execute(&op),
            SystemCall::Sync(file) if disk.len(&file)?.is_some() => {
                disk.execute(&DiskOp::Sync { file })
            }
            SystemCall::Sync(dir) => disk.execute(&DiskOp::SyncDir { dir }),
        }
    }
}

/// Makes the system call that stands before and after each batch in the trace.
pub(super) fn mark_boundary() {
    std::env::set_current_dir(".").unwrap();
}

/// Returns the calls of each batch that concern `root`.
pub(super) fn parse_batches(trace: &str, root: &Path) -> VecDeque<Vec<SystemCall>> {
    let call = Regex::new(r"^\d+ +(\w+)\((.*)\) += (\d+)").unwrap();
    let hexadecimal = Regex::new(r"(?:\\x[0-9a-f]{2})+").unwrap();
    let decode = |text: &str| {
        text.split("\\x")
            .skip(1)
            .map(|digits| u8::from_str_radix(digits, 16).unwrap())
            .collect::<Vec<_>>()
    };
    let name = |path: &Vec<u8>| {
        let path = Path::new(std::str::from_utf8(path).ok()?).strip_prefix(root).ok()?;
        path.to_str().map(FileName::new)
    };
    let mut batches = VecDeque::<Vec<SystemCall>>::new();
    for (_, [call, arguments, result]) in
        trace.lines().filter_map(|line| Some(call.captures(line)?.extract()))
    {
        if call == "chdir" {
            batches.push_back(Vec::new());
        }
        let strings: Vec<_> =
            hexadecimal.find_iter(arguments).map(|found| decode(found.as_str())).collect();
        let mut names = strings.iter().filter_map(name);
        let (Some(batch), Some(file)) = (batches.back_mut(), names.next()) else { continue };
        let last_number = || arguments.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
        batch.push(SystemCall::Change(match call {
            "open" | "openat" if arguments.contains("O_TRUNC") => DiskOp::Create { file },
            "open" | "openat" if !arguments.contains("O_CREAT") => continue,
            "pwrite64" | "pwritev" => {
                let mut data = strings[1..].concat();
                data.truncate(result.parse().unwrap());
                DiskOp::Write { file, offset: last_number(), data: data.into() }
            }
            "ftruncate" => DiskOp::SetLen { file, len: last_number() },
            "fallocate" if arguments.contains(", 0, 0, ") => {
                DiskOp::Reserve { file, len: last_number() }
            }
            "rename" | "renameat" => DiskOp::Rename { from: file, to: names.next().unwrap() },
            "mkdir" | "mkdirat" => DiskOp::MakeDir { dir: file },
            "unlink" | "unlinkat" | "rmdir" => DiskOp::Remove { file },
            "fsync" | "fdatasync" => {
                batch.push(SystemCall::Sync(file));
                continue;
            }
            _ if READS.contains(&call) => continue,
            _ => panic!("what does this make durable? {call}({arguments})"),
        }));
    }
    batches
}
