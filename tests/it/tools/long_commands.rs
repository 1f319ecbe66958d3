//! Commands of `nornctl` that run for a long time.

use std::process::{Command, Stdio};
use std::time::Duration;

use norn_tests::Server;
use norn_tests::command::{nornctl_path, run};
use norn_tests::poll::until_async;
use norn_tests::req::*;

const TIMEOUT: Duration = Duration::from_secs(60);

fn nornctl(server: &Server) -> Command {
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", server.client_address()));
    command
}

#[tokio::test]
async fn make_mirror_copies_existing_keys_and_changes() {
    let original = Server::start();
    let copy = Server::start();
    let from = original.client();
    let to = copy.client();
    for key in ["a/1", "a/2", "other"] {
        from.put(put(key, "old")).await.unwrap();
    }
    let mut mirror = nornctl(&original)
        .args(["make-mirror", "--prefix=a/", "--dest-prefix=b/", &copy.client_address()])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let is = async |wanted: &str| {
        until_async("the same keys", TIMEOUT, async || {
            let kvs = to.range(all()).await.ok()?.kvs;
            let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
            let copied = kvs.iter().map(|kv| format!("{}={}", text(&kv.key), text(&kv.value)));
            (copied.collect::<Vec<_>>().join(" ") == wanted).then_some(())
        })
        .await;
    };
    is("b/1=old b/2=old").await;
    from.put(put("a/2", "new")).await.unwrap();
    from.delete(del("a/1")).await.unwrap();
    from.put(put("a/3", "new")).await.unwrap();
    is("b/2=new b/3=new").await;
    mirror.kill().unwrap();
    mirror.wait().unwrap();
}

#[tokio::test]
async fn check_datascale_passes_and_cleans_up() {
    let server = Server::start();
    let output = run(nornctl(&server).args(["check", "datascale", "--load=s"]), TIMEOUT).ok();
    assert!(output.contains("PASS"), "{output}");
    assert_eq!(server.client().range(all()).await.unwrap().count, 0);
}
