//! Generated damage to a database that etcd has written. `NORN_DAMAGE_SEEDS` sets the number of
//! databases.

use std::fs;
use std::process::Command;

use norn_tests::command::{find_tool, server_path};
use norn_tests::req::*;
use norn_tests::{Server, ServerSetup};
use norn_words::splitmix64;

use super::offline::nornutl;
use super::salvage::path_str;

const DEFAULT_SEEDS: u64 = 12;
const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;

/// Damages a page that has contents, mostly in its headers.
fn damage(database: &mut Vec<u8>, mut seed: u64) {
    let mut below = |limit: usize| (splitmix64(&mut seed) % limit as u64) as usize;

    let is_written = |page: &usize| database[*page..][..16].iter().any(|byte| *byte != 0);
    let pages: Vec<usize> = (0..database.len()).step_by(PAGE_BYTES).filter(is_written).collect();
    let (page, other) = (pages[below(pages.len())], pages[below(pages.len())]);

    match below(6) {
        0 => database[page + below(8) * SECTOR_BYTES..][..SECTOR_BYTES].fill(0),
        1 => database[page + below(PAGE_BYTES)] ^= 1 << below(8),
        // A lost write leaves an older page, which has the same number.
        2 => database.copy_within(other + 8..other + PAGE_BYTES, page + 8),
        3 => database.truncate(page.max(PAGE_BYTES)),
        _ => database[page + below(80)] ^= 1 << below(8),
    }
}

#[tokio::test]
async fn norn_serves_no_database_that_etcd_refuses_and_no_tool_panics() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let seeds =
        std::env::var("NORN_DAMAGE_SEEDS").map_or(DEFAULT_SEEDS, |count| count.parse().unwrap());

    let mut server = Server::start_with(ServerSetup::with_binary(&etcd).with_short_timeouts());
    let client = server.client();
    for number in 0..60 {
        client.put(put(&format!("key-{number}"), &"v".repeat(400))).await.unwrap();
    }
    server.terminate();

    let intact = server.dir().join("intact");
    fs::rename(server.data_dir(), &intact).unwrap();
    let original = fs::read(intact.join("member/snap/db")).unwrap();

    let mut refused = 0;
    for seed in 0..seeds {
        let mut database = original.clone();
        damage(&mut database, seed);

        let file = server.dir().join("damaged.db");
        fs::write(&file, &database).unwrap();
        let new_dir = server.dir().join("new");

        let (file_name, new_name) = (path_str(&file), path_str(&new_dir));
        for command in [
            &["snapshot", "status", file_name][..],
            &["hashkv", file_name],
            &["recover", file_name, "--data-dir", new_name],
        ] {
            let output = nornutl(command);
            let has_ended = output.status.code().is_some() && !output.stderr.contains("panicked");
            assert!(has_ended, "seed {seed}, {command:?}: {output:?}");
        }

        let mut serves = |binary: &std::path::Path| {
            let _ = fs::remove_dir_all(server.data_dir());
            let copied = Command::new("cp").arg("-a").arg(&intact).arg(server.data_dir()).status();
            assert!(copied.unwrap().success());
            fs::copy(&file, server.data_dir().join("member/snap/db")).unwrap();

            server.setup.binary = binary.to_owned();
            let started = server.try_start();
            server.kill();
            started.map_err(|_| server.log_tail())
        };

        match serves(server_path()) {
            Ok(()) => {
                serves(&etcd).unwrap_or_else(|log| panic!("seed {seed}: etcd refuses: {log}"));
            }
            Err(log) => {
                assert!(!log.contains("panicked"), "seed {seed}: {log}");
                refused += 1;
            }
        }
    }

    println!("Norn has refused {refused} of {seeds} databases");
    assert!(refused > 0, "the damage has had no effect");
}
