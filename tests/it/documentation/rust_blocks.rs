//! Every Rust block of the manual is part of a file that is compiled. So a name that the manual
//! shows cannot change unnoticed. A block has no hidden lines, as a doctest would need, because the
//! pages are also read as plain Markdown.

// The blocks keep the layout of their pages.
#[rustfmt::skip]
mod compiled;

use std::path::Path;

const COMPILED: [&str; 11] = [
    include_str!("rust_blocks/compiled.rs"),
    // This needs `--cfg madsim`, so the step `cluster-tier` of `.ci/run` compiles it.
    include_str!("../../../sim/examples/manual.rs"),
    // Tests of their own crates run these.
    include_str!("../../../src/mvcc/examples/history.rs"),
    include_str!("../../../src/raft/examples/three_nodes/replica.rs"),
    include_str!("../../../src/replica/examples/three_replicas.rs"),
    include_str!("../../../src/service/ledger/ledger.rs"),
    include_str!("../../../src/service/ledger/main.rs"),
    include_str!("../../../src/service/scheduler/main.rs"),
    include_str!("../../../src/service/scheduler/simulation.rs"),
    include_str!("../../../src/service/scheduler/v1.rs"),
    include_str!("../../../src/service/scheduler/v2.rs"),
];

fn without_indentation(code: &str) -> String {
    code.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}

#[test]
fn every_rust_block_of_the_manual_is_compiled() {
    let compiled = without_indentation(&COMPILED.concat());
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");

    let pages = walkdir::WalkDir::new(root.join("docs"))
        .into_iter()
        .map(|entry| entry.unwrap().into_path());
    let pages = pages.filter(|path| path.extension().is_some_and(|extension| extension == "md"));

    let mut count = 0;
    for page in pages.chain([root.join("README.md")]) {
        let text = std::fs::read_to_string(&page).unwrap();

        for after_fence in text.split("```rust").skip(1) {
            let (_attributes, rest) = after_fence.split_once('\n').unwrap();
            let block = without_indentation(rest.split("```").next().unwrap().trim_end());

            let page = page.display();
            assert!(
                compiled.contains(&block),
                "{page}: copy this to rust_blocks/compiled.rs:\n{block}"
            );
            count += 1;
        }
    }
    assert!(count > 0, "no block was found");
}
