//! `nornctl init`, and the one configuration that a cluster keeps for its whole life.

use std::process::Command;
use std::time::Duration;

use norn_membership::Remedy;
use norn_tests::command::{nornctl_path, run};
use norn_tests::port::Port;
use norn_tests::{Server, ServerSetup};

use super::site::{Mode, Site};

#[test]
fn only_root_creates_the_cluster_and_only_with_all_members() {
    let mut site = Site::prepare(Mode::Join, 3, Duration::ZERO);
    site.hosts[0].launch();
    site.hosts[1].launch();
    site.hosts[1].wait_for_advice_with(Remedy::StartMembers, "Start n3,");

    let stranger = site.run_at(1, "ETCDCTL_USER=root:guess nornctl init");
    assert!(stranger.stderr.contains("--initial-root-password-file"), "{stranger:#?}");

    // The metrics port has neither TLS nor a login.
    let url = format!("http://{}", site.hosts[1].metrics_address());
    site.run(&format!("ETCDCTL_ENDPOINTS={url} nornctl init --command-timeout=1s"));
    assert_eq!(site.hosts[1].server.count_lines("nornctl init has asked"), 0);

    let early = site.run_at(1, "nornctl init --command-timeout=2s");
    assert!(!early.status.success() && early.stderr.contains("n3 at"), "{early:#?}");

    // The second member is not the one that bootstraps.
    site.hosts[2].launch();
    site.run_at(1, "nornctl init").ok();
    site.assert_whole();

    let again = site.run("nornctl init");
    assert!(again.stderr.contains("already belongs to a cluster"), "{again:#?}");
}

#[test]
fn same_configuration_without_volumes_starts_no_cluster() {
    let mut site = Site::start(Mode::Join);
    let volumes = [0, 1, 2].map(|host| site.hosts[host].unmount("volume"));

    site.hosts.iter_mut().for_each(|host| host.launch());
    for host in &site.hosts {
        host.wait_for_advice_with(Remedy::Restore, "check that the volumes are mounted");
    }

    for (host, volume) in site.hosts.iter().zip(&volumes) {
        host.mount(volume);
    }
    site.assert_whole();
}

#[test]
fn init_works_at_a_url_that_serves_only_grpc() {
    for scheme in ["http", "https"] {
        let http_port = Port::reserve().unwrap();
        let mut server = Server::prepare(ServerSetup::default());
        let url = format!("{scheme}://{}", server.client_address());

        server.setup.flags = vec![
            format!("--listen-client-urls={url}"),
            format!("--advertise-client-urls={url}"),
            format!("--listen-client-http-urls={}", http_port.url()),
            format!("--auto-tls={}", scheme == "https"),
            "--initial-cluster-state=join".to_owned(),
        ];
        server.launch();

        let mut init = Command::new(nornctl_path());
        init.args(["init", "--insecure-skip-tls-verify", "--endpoints", &url]);
        let limit = Duration::from_secs(60);
        assert_eq!(run(&mut init, limit).ok().trim(), "The cluster is running.", "{scheme}");

        let again = run(&mut init, limit);
        assert!(again.stderr.contains("already belongs to a cluster"), "{again:#?}");
    }
}
