//! Handshakes between members while the mount with their TLS files hangs.

use std::fs;
use std::process::Command;

use norn_tests::ServerSetup;
use norn_tests::authority::TestCa;
use norn_tests::req::put;

use crate::security::tls::{prepare_tls_peers, start_all};

#[tokio::test]
async fn members_reconnect_while_their_tls_files_hang() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let setup = ServerSetup::default()
        .flag(format!("--peer-trusted-ca-file={}", ca.file))
        .flag("--peer-client-cert-auth");
    let mut cluster = prepare_tls_peers(2, &setup);
    let pairs = ["n1", "n2"].map(|name| ca.issue(name));
    for (server, pair) in cluster.servers.iter_mut().zip(&pairs) {
        server.setup.flags.push(format!("--peer-cert-file={}", pair.cert));
        server.setup.flags.push(format!("--peer-key-file={}", pair.key));
    }
    let crl = ca.revoke(&[999]);
    cluster.servers[0].setup.flags.push(format!("--peer-crl-file={crl}"));
    start_all(&mut cluster);

    // Opening a named pipe blocks as long as it has no writer.
    for path in [&pairs[0].key, &crl] {
        let fifo = dir.path().join("fifo");
        assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        fs::rename(fifo, path).unwrap();
    }
    // The first member must both accept and open connections.
    cluster.servers[1].crash_and_restart();
    cluster.servers[0].client().put(put("k", "v")).await.unwrap();
    // The blocked threads do not prevent its exit.
    cluster.servers[0].terminate();
}
