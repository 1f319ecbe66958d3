//! A member's directory: that of an earlier version, and a damaged one.

use std::fs;
use std::path::Path;
use std::process;

use norn_service::{Config, Server};

use crate::group::{Command, Hosts, Notes, Query, TIMEOUT, error_text};

/// The sample has a snapshot and later entries: 30 increments, and then the text 7.
#[tokio::test]
async fn directory_of_format_1_opens() {
    let hosts = Hosts::new();
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/format-1.tar.gz");

    fs::create_dir(hosts.dir(0)).unwrap();
    let mut tar = process::Command::new("tar");
    assert!(tar.arg("-xzf").arg(sample).current_dir(hosts.dir(0)).status().unwrap().success());

    let config = Config::new(hosts.dir(0), "sample:7001").listen(hosts.address(0).parse().unwrap());
    let server = Server::<Notes>::open(config).await.unwrap();
    let client = server.client().with_timeout(TIMEOUT);

    assert_eq!(client.query(Query::Text(7)).await.unwrap(), "seven");
    assert_eq!(client.write(Command::Increment).await.unwrap(), 31);
}

#[tokio::test]
async fn member_with_a_damaged_or_missing_file_does_not_start() {
    let hosts = Hosts::new();
    let server = hosts.start(1).await.remove(0);
    let client = hosts.client();

    let has_snapshot =
        |file: fs::DirEntry| file.path().extension().is_some_and(|end| end == "snap");
    while !fs::read_dir(hosts.dir(0).join("snap")).unwrap().flatten().any(has_snapshot) {
        client.write(Command::Increment).await.unwrap();
    }
    for _ in 0..3 {
        client.write(Command::Increment).await.unwrap();
    }
    server.shutdown().await.unwrap();

    let overwrite = "printf damage | dd bs=1 conv=notrunc status=none";
    let damages = [
        "rm member".to_owned(),
        "rm -r wal".to_owned(),
        "rm snap/*".to_owned(),
        format!("{overwrite} of=member seek=3"),
        format!("for file in snap/*.snap; do {overwrite} of=$file seek=20; done"),
        format!("{overwrite} of=$(ls wal/*.wal) seek=600"),
    ];

    for damage in damages {
        let script = format!("rm -rf \"$2\" && cp -a \"$1\" \"$2\" && cd \"$2\" && {damage}");
        let mut shell = process::Command::new("sh");
        shell.args(["-c", &script, "sh"]).arg(hosts.dir(0)).arg(hosts.dir(1));
        assert!(shell.status().unwrap().success(), "{damage}");

        let opened = Server::<Notes>::open(Config::new(hosts.dir(1), hosts.address(0))).await;
        assert!(opened.is_err(), "{damage}");

        let error = error_text(opened);
        assert!(error.starts_with(hosts.dir(1).to_str().unwrap()), "{damage}: {error}");
        assert!(!error.contains("no member here"), "{damage}: {error}");
    }
}
