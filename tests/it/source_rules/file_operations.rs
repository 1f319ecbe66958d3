//! Only `norn-files` makes the system calls that shares and mounted buckets lack or restrict.

use super::{is_within, sources};

const CALLS: [&str; 8] = [
    "fs::rename(",
    "renameat",
    "hard_link(",
    "fs::copy(",
    "persist_noclobber(",
    "fallocate(",
    "lchown(",
    "set_permissions(",
];

#[test]
fn programs_use_the_file_operations_of_norn_files() {
    let mut found = Vec::new();
    for (path, text) in sources("src") {
        if path.starts_with("src/files") || is_within(&path, &["tests", "bench"]) {
            continue;
        }
        let lines = text.lines().take_while(|line| *line != "#[cfg(test)]");
        for (index, line) in lines.enumerate() {
            if !line.trim_start().starts_with("//") && CALLS.iter().any(|call| line.contains(call))
            {
                found.push(format!("{}:{}", path.display(), index + 1));
            }
        }
    }
    assert!(found.is_empty(), "use norn_files::entries instead:\n{}", found.join("\n"));
}
