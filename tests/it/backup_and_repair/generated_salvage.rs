//! `salvage` under generated damage, beside the true history. `NORN_DAMAGE_SEEDS` sets the number
//! of damaged directories.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use norn_tests::pb::CompactionRequest;
use norn_tests::req::*;
use norn_tests::{Server, ServerSetup};
use norn_words::splitmix64;

use super::salvage::{read_tree, salvage, snapshot_keys};

const DEFAULT_SEEDS: u64 = 40;
const WRITES: u64 = 120;
const KEYS: u64 = 25;
const SECTOR_BYTES: usize = 512;

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// Runs a member whose values name their key, and returns it with its last keys.
async fn write_history(owner: &str) -> (Server, BTreeMap<Bytes, Bytes>) {
    let mut server = Server::start_with(ServerSetup::single_member());
    let client = server.client();
    let mut truth = BTreeMap::new();
    let mut seed = 1;

    for number in 0..WRITES {
        let key = format!("key-{:02}", splitmix64(&mut seed) % KEYS);
        if splitmix64(&mut seed).is_multiple_of(5) {
            client.delete(del(&key)).await.unwrap();
            truth.remove(key.as_bytes());
        } else {
            let value = format!("{owner} {key} {number:0100}");
            client.put(put(&key, &value)).await.unwrap();
            truth.insert(Bytes::from(key), Bytes::from(value));
        }

        // A defragmentation seals a segment, and takes a checkpoint.
        if number % 40 == 20 {
            let revision = client.range(get("x")).await.unwrap().header.unwrap().revision;
            let compaction = CompactionRequest { revision: revision - 10, physical: true };
            client.compact_with(compaction).await.unwrap();
            client.defragment().await.unwrap();
        }
    }

    server.terminate();
    (server, truth)
}

/// The files of a data directory, without the zeros that a WAL has preallocated.
fn read_files(dir: &Path) -> Files {
    let trimmed = |(path, mut bytes): (PathBuf, Vec<u8>)| {
        if path.extension().is_some_and(|ending| ending == "wal" || ending == "tmp") {
            bytes.truncate(1 << 20);
            bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 64));
        }
        (path.strip_prefix(dir).unwrap().to_owned(), bytes)
    };

    read_tree(dir).into_iter().map(trimmed).filter(|(_, bytes)| !bytes.is_empty()).collect()
}

/// Damages one file below `dir`, or replaces it with that of another store.
fn damage(files: &mut Files, dir: &str, foreign: &Files, seed: &mut u64) {
    let mut below = |limit: usize| (splitmix64(seed) % limit as u64) as usize;

    let names: Vec<PathBuf> = files.keys().filter(|name| name.starts_with(dir)).cloned().collect();
    let name = &names[below(names.len())];
    let bytes = files.get_mut(name).unwrap();
    let at = below(bytes.len().max(1));

    match below(5) {
        0 => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 0x10),
        1 => bytes.iter_mut().skip(at).take(SECTOR_BYTES).for_each(|byte| *byte = 0),
        2 => bytes.truncate(at),
        3 if foreign.contains_key(name) => bytes.clone_from(&foreign[name]),
        _ => drop(files.remove(name)),
    }
}

#[tokio::test]
async fn salvage_invents_nothing_and_admits_every_loss() {
    let seeds =
        std::env::var("NORN_DAMAGE_SEEDS").map_or(DEFAULT_SEEDS, |count| count.parse().unwrap());
    let (server, truth) = write_history("own").await;
    let (stranger, _) = write_history("foe").await;

    let intact = read_files(&server.data_dir());
    let foreign = read_files(&stranger.data_dir());
    let (mut complete, mut incomplete) = (0, 0);

    for number in 0..seeds {
        let mut seed = number;
        let mut files = intact.clone();
        damage(&mut files, "member/rev", &foreign, &mut seed);

        // The WAL could otherwise repair all damage.
        match number % 3 {
            0 => files.retain(|name, _| !name.starts_with("member/wal")),
            1 => damage(&mut files, "member/wal", &Files::new(), &mut seed),
            _ => damage(&mut files, "member/rev", &foreign, &mut seed),
        }

        fs::remove_dir_all(server.data_dir()).unwrap();
        for (name, bytes) in &files {
            let path = server.data_dir().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }

        let (output, file) = salvage(&server, &[]);
        assert!(!output.stderr.contains("panicked"), "seed {number}: {output:?}");
        if !output.status.success() {
            continue;
        }

        let keys = snapshot_keys(&file);
        fs::remove_file(file).unwrap();
        for (key, value) in &keys {
            let start = [b"own ", &key[..]].concat();
            assert!(value.starts_with(&start), "seed {number}: {key:?} is {value:?}: {output:?}");
        }

        if output.stdout.contains("No loss was found.") {
            assert_eq!(keys, truth, "seed {number}: {output:?}");
            complete += 1;
        } else {
            incomplete += 1;
        }
    }

    println!("{complete} salvages were complete, and {incomplete} have admitted a loss");
    assert!(complete > 0 && incomplete > 0, "the damage is always or never repaired");
}

#[tokio::test]
async fn foreign_files_that_agree_do_not_outvote_the_members_own() {
    let (server, _) = write_history("own").await;
    let (stranger, _) = write_history("foe").await;

    let segments = read_files(&stranger.data_dir()).into_iter();
    let segments: Files =
        segments.filter(|(name, _)| name.extension() == Some("seg".as_ref())).collect();
    assert!(segments.len() > 1, "one segment is no majority");
    for (name, bytes) in &segments {
        fs::write(server.data_dir().join(name), bytes).unwrap();
    }

    let (output, file) = salvage(&server, &[]);
    assert!(output.stderr.contains("has files of two stores"), "{output:?}");
    assert!(!file.exists());

    for name in segments.keys() {
        fs::remove_file(server.data_dir().join(name)).unwrap();
    }
    let (output, file) = salvage(&server, &[]);
    assert!(output.status.success(), "{output:?}");
    assert!(snapshot_keys(&file).values().all(|value| value.starts_with(b"own ")));
}
