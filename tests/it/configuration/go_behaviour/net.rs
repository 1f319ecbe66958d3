//! Go's `net`: the forms of an address for listening and for dialing.

use std::net::TcpStream;
use std::process::Command;

use norn_tests::Server;
use norn_tests::command::run;
use norn_tests::forwarder::Forwarder;
use norn_tests::port::Port;

use super::{Programs, TIMEOUT};
use crate::connections::ipv6::has_ipv6;

/// The loopback addresses at which a port accepts connections.
fn reachable_at(port: &Port) -> String {
    let accepts = |ip: &&str| TcpStream::connect((*ip, port.number)).is_ok();
    ["127.0.0.1", "::1"].into_iter().filter(accepts).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_member_listens_on_the_families_of_its_host() {
    const HOSTS: &[(&str, &str)] = &[
        ("0.0.0.0", "[::] serves 127.0.0.1 ::1"),
        ("[::]", "[::] serves 127.0.0.1 ::1"),
        ("[::ffff:0.0.0.0]", "[::] serves 127.0.0.1 ::1"),
        ("localhost", "127.0.0.1 serves 127.0.0.1"),
        ("[::ffff:127.0.0.1]", "127.0.0.1 serves 127.0.0.1"),
        ("[::1]", "[::1] serves ::1"),
        ("", "refused"),
        ("[::1%25lo]", "refused"),
        ("127.1", "refused"),
        ("127.0.0.01", "refused"),
        ("0.0.0.0,[::1]", "[::] serves 127.0.0.1 ::1 | etcd: refused"),
    ];
    if !has_ipv6() {
        return;
    }
    for programs in Programs::both() {
        programs.check(HOSTS, |hosts| {
            let mut server = Server::prepare(programs.setup());
            let client = server.client_port.clone();
            let metrics = Port::reserve().unwrap();
            let ports =
                [("client", &client), ("peer", &server.peer_port.clone()), ("metrics", &metrics)];
            for (kind, port) in ports {
                let urls = hosts.split(',').map(|host| format!("http://{host}:{}", port.number));
                let urls = urls.collect::<Vec<_>>().join(",");
                server.setup.flags.push(format!("--listen-{kind}-urls={urls}"));
            }
            if server.try_start().is_err() {
                return "refused".to_owned();
            }
            let line = server.wait_log("serving client traffic");
            server.wait_log("now serving peer/client/metrics");
            let line: serde_json::Value = serde_json::from_str(&line).unwrap();
            let (logged, _) = line["address"].as_str().unwrap().rsplit_once(':').unwrap();
            let mut reachable = ports.map(|(_, port)| reachable_at(port)).to_vec();
            reachable.dedup();
            format!("{logged} serves {}", reachable.join(", but "))
        });
    }
}

#[test]
fn a_proxy_listens_on_the_families_of_its_host() {
    const LISTENERS: &[((&str, &str), &str)] = &[
        (("grpc-proxy", ""), "127.0.0.1 ::1"),
        (("grpc-proxy", "0.0.0.0"), "127.0.0.1 ::1"),
        (("grpc-proxy", "[::1%lo]"), "::1"),
        (("gateway", "0.0.0.0"), "127.0.0.1 ::1"),
        (("gateway", "[::]"), "127.0.0.1 ::1"),
        (("gateway", "localhost"), "127.0.0.1"),
    ];
    if !has_ipv6() {
        return;
    }
    for programs in Programs::both() {
        let server = Server::start_with(programs.setup());
        programs.check(LISTENERS, |(proxy, host)| {
            let mut command = Command::new(&programs.server);
            command.args([*proxy, "start", "--endpoints", &server.client_address()]);
            reachable_at(&Forwarder::start_on(&mut command, host).port)
        });
    }
}

#[test]
fn endpoints_may_have_any_form_that_go_dials() {
    const ENDPOINTS: &[(&str, &str)] = &[
        (":PORT", "OK"),
        ("http://:PORT", "OK"),
        ("0.0.0.0:PORT", "OK"),
        ("[::]:PORT", "OK"),
        ("[::1]:PORT", "OK"),
        ("[::1%lo]:PORT", "OK | etcd: invalid URL escape \"%lo\""),
        ("http://[::1%25lo]:PORT", "OK"),
        ("[::ffff:127.0.0.1]:PORT", "OK"),
        ("LOCALHOST:PORT", "OK"),
        ("127.0.0.1:0PORT", "OK"),
        ("HTTP://user@127.0.0.1:PORT?query#fragment", "OK"),
        ("\"127.0.0.1:PORT\"", "OK"),
        ("\"http://127.0.0.1:PORT\",\"[::1]:PORT\"", "OK"),
        ("\u{a0}127.0.0.1:PORT\r\n", "OK"),
        ("a\"b", "parse error on line 1, column 2: bare \" in non-quoted-field"),
        ("\"a\"b", "parse error on line 1, column 3: extraneous or missing \" in quoted-field"),
        ("\"ab", "parse error on line 1, column 4: extraneous or missing \" in quoted-field"),
    ];
    if !has_ipv6() {
        return;
    }
    for programs in Programs::both() {
        let mut server = Server::prepare(programs.setup());
        let port = server.client_port.number.to_string();
        server.setup.flags.push(format!("--listen-client-urls=http://0.0.0.0:{port}"));
        server.try_start().unwrap();
        programs.check(ENDPOINTS, |endpoints| {
            let endpoints = endpoints.replace("PORT", &port);
            let put = |command: &mut Command| {
                let output = run(command.args(["--command-timeout=10s", "put", "k", "v"]), TIMEOUT);
                let error = output.stderr.find("parse error").or(output.stderr.find("invalid URL"));
                let error = error.map(|at| &output.stderr[at..]);
                let text = error.unwrap_or(&output.stdout);
                text.lines().next().unwrap_or(&output.stderr).to_owned()
            };
            let as_flag = put(Command::new(&programs.ctl).args(["--endpoints", &endpoints]));
            // With an invalid variable, etcdctl would write to its default endpoint.
            if as_flag != "OK" {
                return as_flag;
            }
            put(Command::new(&programs.ctl).env("ETCDCTL_ENDPOINTS", &endpoints))
        });
        const OF_PROXIES: &[((&str, &str), &str)] = &[
            (("grpc-proxy", ":PORT"), "OK\n"),
            (("grpc-proxy", "\"[::1]:PORT\""), "OK\n"),
            (("grpc-proxy", "http://[::1%25lo]:PORT"), "OK\n"),
            (("gateway", "\"[::1]:PORT\""), "OK\n"),
        ];
        programs.check(OF_PROXIES, |(proxy, endpoints)| {
            let mut command = Command::new(&programs.server);
            command.args([proxy, "start", "--endpoints", &endpoints.replace("PORT", &port)]);
            let proxy = Forwarder::start(&mut command);
            let mut put = Command::new(&programs.ctl);
            put.args(["--command-timeout=10s", "--endpoints", &proxy.port.address()]);
            run(put.args(["put", "k", "v"]), TIMEOUT).stdout
        });
    }
}

#[test]
fn clients_of_a_wildcard_are_logged_in_their_own_family() {
    const CLIENTS: &[(&str, &str)] = &[("127.0.0.1", "127.0.0.1"), ("[::1]", "[::1]")];
    if !has_ipv6() {
        return;
    }
    for programs in Programs::both() {
        let mut server =
            Server::prepare(programs.setup().flag("--warning-unary-request-duration=1ns"));
        let port = server.client_port.number;
        server.setup.flags.push(format!("--listen-client-urls=http://0.0.0.0:{port}"));
        server.try_start().unwrap();
        let mut key = String::from("key-");
        programs.check(CLIENTS, |host| {
            key.push('k');
            let mut put = Command::new(&programs.ctl);
            run(put.args([&format!("--endpoints={host}:{port}"), "put", &key, "v"]), TIMEOUT).ok();
            let line = norn_tests::poll::until("request stats", TIMEOUT, || {
                let mut lines = server.lines().into_iter();
                lines.find(|line| line.contains("request stats") && line.contains(&key))
            });
            let line: serde_json::Value = serde_json::from_str(&line).unwrap();
            line["remote"].as_str().unwrap().rsplit_once(':').unwrap().0.to_owned()
        });
    }
}

/// Go raises the soft limit, which is often 1,024, before `main`.
#[test]
fn proxies_raise_their_limit_of_open_files() {
    const PROXIES: &[(&str, &str)] = &[("gateway", "raised"), ("grpc-proxy", "raised")];
    for programs in Programs::both() {
        let server = Server::start_with(programs.setup());
        programs.check(PROXIES, |proxy| {
            let mut command = Command::new("sh");
            command.args(["-c", "ulimit -Sn 200; exec \"$0\" \"$@\""]).arg(&programs.server);
            command.args([*proxy, "start", "--endpoints", &server.client_address()]);
            let proxy = Forwarder::start(&mut command);
            let limits = std::fs::read_to_string(format!("/proc/{}/limits", proxy.pid())).unwrap();
            let files = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
            let soft = files.unwrap().split_whitespace().next().unwrap();
            if soft == "200" { "kept" } else { "raised" }.to_owned()
        });
    }
}
