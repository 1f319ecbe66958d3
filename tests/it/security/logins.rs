//! Every command works with each way of logging in, against a follower of a cluster with mTLS.

use std::collections::BTreeSet;
use std::time::Duration;

use norn_client::{Options, Tls, method};
use norn_proto::etcdserverpb as pb;
use norn_tests::authority::TestCa;
use norn_tests::command::{nornbackup_path, run};
use norn_tests::page::{self, Page, Terminal};
use norn_tests::{Cluster, Server, ServerSetup, poll};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Commands that end by themselves, in order, each with a part of its output.
const SHORT: &[(&str, &str)] = &[
    ("nornctl put k v", "OK"),
    ("nornctl get k -w json | tee k.json", "dg=="),
    ("nornctl del k", "1"),
    ("nornctl import k.json", "Keys created: 1."),
    ("printf '\\nput t v\\n\\n\\n' | nornctl txn", "SUCCESS"),
    ("nornctl du", "total"),
    ("nornctl ls", "k\n"),
    // A busy machine may cause a warning, such as a slow disk.
    ("nornctl diagnose || test $? = 6", ", 0 skipped."),
    ("nornctl lease grant 600 | cut -d' ' -f2 | tee lease", "\n"),
    ("nornctl put leased v --lease $(cat lease)", "OK"),
    ("nornctl lease timetolive $(cat lease) --keys", "[leased]"),
    ("nornctl lease keep-alive --once $(cat lease)", "TTL(600)"),
    ("nornctl lease list", "found 1 leases"),
    ("nornctl lease revoke $(cat lease)", "revoked"),
    ("nornctl lock mutex echo locked", "locked"),
    ("nornctl compaction 2", "compacted revision 2"),
    ("nornctl defrag --cluster", "Finished defragmenting"),
    ("nornctl scrub --cluster", "Finished scrubbing"),
    ("nornctl top --cluster --count 1 --interval 100ms", "MEMBER"),
    ("nornctl snapshot save saved.db", "Snapshot saved"),
    ("nornctl alarm list", ""),
    ("nornctl alarm disarm", ""),
    ("nornctl endpoint health --cluster 2>&1", "is healthy"),
    ("nornctl endpoint status --cluster", "true"),
    ("nornctl endpoint hashkv --cluster", "https://"),
    ("nornctl endpoint version --cluster", "https://"),
    ("nornctl init 2>&1 || true", "already belongs to a cluster"),
    ("nornctl member list", "n3"),
    ("nornctl downgrade validate 3.6", "success"),
    ("nornctl downgrade cancel", "success"),
    ("nornctl auth status", "true"),
    ("nornctl auth enable", "Enabled"),
    ("nornctl role add r", "created"),
    ("nornctl role grant-permission r read k", "updated"),
    ("nornctl role get r", "KV Read"),
    ("nornctl role list", "r\n"),
    ("nornctl user add u:p", "created"),
    ("echo q | nornctl user passwd u --interactive=false", "updated"),
    ("nornctl user grant-role u r", "granted"),
    ("nornctl user get u", "Roles: r"),
    ("nornctl user list", "u\n"),
    ("nornctl user revoke-role u r", "revoked"),
    ("nornctl user delete u", "deleted"),
    ("nornctl role revoke-permission r k", "revoked"),
    ("nornctl role delete r", "deleted"),
];

/// Commands that keep running, each with a command whose output shows that it works.
const LONG: &[(&str, &str, &str)] = &[
    ("nornctl watch k --rev 2 > watched", "cat watched", "DELETE"),
    ("nornctl elect vote me > elected", "cat elected", "me\n"),
    (
        "nornctl check perf --prefix /perf/",
        "nornctl get --prefix /perf/ --keys-only --limit 1",
        "/perf/",
    ),
    (
        "nornctl make-mirror --prefix k --dest-prefix mirror/ $ETCDCTL_ENDPOINTS \
         --dest-cacert ca.crt --dest-cert root.pem --dest-key root.key",
        "nornctl get --prefix mirror/",
        "mirror/",
    ),
    ("nornbackup follow backup", "nornbackup status backup", "Healthy"),
    (
        "nornctl check datascale --prefix /scale/",
        "nornctl get --prefix /scale/ --keys-only --limit 1",
        "/scale/",
    ),
];

/// The commands that [`changes_members`] runs.
const MEMBERSHIP: &[&str] = &[
    "member add",
    "member update",
    "member promote",
    "member remove",
    "member replace",
    "migrate",
    "move-leader",
    "downgrade enable",
    "auth disable",
];

#[derive(Clone, Copy)]
enum Login {
    Password,
    Certificate,
    Token,
}

struct Secured {
    cluster: Cluster,
    /// The working directory has the certificates.
    page: Page,
    login: Login,
    endpoint: String,
}

fn url(server: &Server) -> String {
    format!("https://{}", server.client_address())
}

fn prepare(page: &Page, name: &str) -> Server {
    let setup = ServerSetup { name: name.to_owned(), ..ServerSetup::default() };
    let mut server = Server::prepare(setup);
    let url = url(&server);
    let dir = page.dir().display();
    server.setup.omitted =
        ["--listen-client-urls", "--advertise-client-urls"].map(String::from).into();
    server.setup.flags = vec![
        format!("--listen-client-urls={url}"),
        format!("--advertise-client-urls={url}"),
        format!("--cert-file={dir}/server.pem"),
        format!("--key-file={dir}/server.key"),
        format!("--trusted-ca-file={dir}/ca.crt"),
        "--client-cert-auth".to_owned(),
        format!("--auth-token=jwt,sign-method=HS256,priv-key={dir}/jwt.key"),
        "--bcrypt-cost=4".to_owned(),
        // It would reject changes during the first seconds of each member.
        "--strict-reconfig-check=false".to_owned(),
    ];
    server
}

impl Secured {
    fn start(members: usize, login: Login) -> Secured {
        let page = Page::open("operating/runbooks.md");
        page.install("nornbackup", nornbackup_path());
        let ca = TestCa::new(page.dir(), "ca");
        ["server", "root", "nobody"].iter().for_each(|name| drop(ca.issue(name)));
        std::fs::write(page.dir().join("jwt.key"), "secret").unwrap();
        let servers = (1..=members).map(|n| prepare(&page, &format!("n{n}"))).collect();
        let cluster = Cluster::bootstrap(servers);
        let endpoint = url(&cluster.servers[0]);
        let mut secured = Secured { cluster, page, login: Login::Certificate, endpoint };
        secured.sh("nornctl user add root:secret && nornctl auth enable");
        secured.login = login;
        secured
    }

    fn client(&self, endpoint: &str) -> norn_client::Client {
        let file = |name| self.page.dir().join(name).display().to_string();
        let tls = Tls::new().ca_file(file("ca.crt"));
        let tls = tls.certificate(file("root.pem"), file("root.key"));
        Options::new(endpoint).tls(tls).client().unwrap()
    }

    /// Selects a follower that stays a member as the endpoint, and returns its index.
    fn use_follower(&mut self) -> usize {
        let is_follower = |server: &Server| {
            let status = norn_tests::program::runtime()
                .block_on(async { self.client(&url(server)).status().await.unwrap() });
            status.leader != status.member_id
        };
        let index = self.cluster.servers.iter().position(is_follower).unwrap();
        self.endpoint = url(&self.cluster.servers[index]);
        index
    }

    /// The commands with the variables of the login. A JWT is new, because a change to any user
    /// invalidates it.
    fn script(&self, commands: &str) -> String {
        let (name, login) = match self.login {
            Login::Certificate => ("root", String::new()),
            Login::Password => ("nobody", "ETCDCTL_USER=root:secret".to_owned()),
            Login::Token => {
                let request =
                    pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
                let response = norn_tests::program::runtime().block_on(async {
                    self.client(&self.endpoint).call(&method::AUTHENTICATE, &request).await
                });
                ("nobody", format!("ETCDCTL_AUTH_JWT_TOKEN={}", response.unwrap().token))
            }
        };
        format!(
            "export ETCDCTL_ENDPOINTS={} ETCDCTL_CACERT=ca.crt ETCDCTL_CERT={name}.pem \
             ETCDCTL_KEY={name}.key {login}\n{commands}",
            self.endpoint
        )
    }

    fn run(&self, commands: &str) -> norn_tests::command::Output {
        run(&mut self.page.command(&self.script(commands)), TIMEOUT)
    }

    #[track_caller]
    fn sh(&self, commands: &str) -> String {
        let output = self.run(commands);
        assert!(output.status.success(), "{commands}: {output:#?}");
        output.stdout
    }

    fn spawn(&self, commands: &str) -> Terminal {
        self.page.spawn(&self.script(commands))
    }

    fn id_of(&self, server: &Server) -> String {
        let members = self.sh("nornctl member list");
        let row = members.lines().find(|row| row.contains(&format!("{},", server.peer_port.url())));
        row.unwrap().split(',').next().unwrap().to_owned()
    }

    /// Starts a server that has been added.
    fn join(&mut self, mut server: Server) {
        server.setup.existing = true;
        self.cluster.servers.push(server);
        let members = norn_tests::cluster::initial_cluster(&self.cluster.servers);
        let server = self.cluster.servers.last_mut().unwrap();
        server.setup.initial_cluster = Some(members);
        server.launch();
        server.wait_ready();
    }

    /// Takes a member out of the list, which is not the endpoint.
    fn take_other(&mut self) -> Server {
        let other = self.cluster.servers.iter().rposition(|server| url(server) != self.endpoint);
        self.cluster.servers.remove(other.unwrap())
    }
}

fn runs_all_commands(login: Login) {
    let mut secured = Secured::start(3, login);
    secured.use_follower();
    for (command, expected) in SHORT {
        let output = secured.sh(command);
        assert!(output.contains(expected), "{command}: {output}");
    }
    for (command, probe, expected) in LONG {
        let terminal = secured.spawn(command);
        let works = || secured.run(probe).stdout.contains(expected).then_some(());
        assert!(poll::within(TIMEOUT, works).is_some(), "{command}: {}", terminal.wait_for(""));
    }
    let undo =
        secured.sh("nornctl del t && nornbackup undo backup --exact-key t --to latest --yes");
    assert!(undo.contains("Keys put back: 1 of 1."), "{undo}");
    changes_members(&mut secured);
}

fn changes_members(secured: &mut Secured) {
    let learner = prepare(&secured.page, "promoted");
    let peer_urls = |server: &Server| format!("--peer-urls={}", server.peer_port.url());
    secured.sh(&format!("nornctl member add promoted --learner {}", peer_urls(&learner)));
    let id = secured.id_of(&learner);
    secured.sh(&format!("nornctl member update {id} {}", peer_urls(&learner)));
    secured.join(learner);
    poll::until("the promotion", TIMEOUT, || {
        let output = secured.run(&format!("nornctl member promote {id}"));
        assert!(output.status.success() || output.stderr.contains("in sync"), "{output:#?}");
        output.status.success().then_some(())
    });

    let old = secured.take_other();
    let new = prepare(&secured.page, "replaced");
    drop(old);
    let replace = format!("nornctl member replace {id} --name=replaced {}", peer_urls(&new));
    // A member counts as down once it has not responded for the command timeout.
    let terminal = secured.spawn(&format!("{replace} --command-timeout=2s"));
    terminal.wait_for("Start it");
    secured.join(new);
    terminal.join();

    let new = prepare(&secured.page, "migrated");
    let migrate = format!("nornctl migrate replaced migrated {}", peer_urls(&new));
    let terminal = secured.spawn(&format!("{migrate} --yes --stop-within=0s"));
    terminal.wait_for("Start it");
    secured.join(new);
    terminal.join();

    let last = secured.take_other();
    secured.sh(&format!("nornctl member remove {}", secured.id_of(&last)));
    secured.cluster.servers.pop();
    // As in etcdctl, the leader must be among the endpoints.
    let follower = secured.use_follower();
    let id = secured.id_of(&secured.cluster.servers[follower]);
    let all: Vec<String> = secured.cluster.servers.iter().map(url).collect();
    secured.sh(&format!("ETCDCTL_ENDPOINTS={} nornctl move-leader {id}", all.join(",")));
    secured.use_follower();
    secured.sh("nornctl downgrade enable 3.6");
    secured.sh("nornctl auth disable");
}

#[test]
fn all_commands_work_with_a_password() {
    runs_all_commands(Login::Password);
}

#[test]
fn all_commands_work_with_a_certificate() {
    runs_all_commands(Login::Certificate);
}

#[test]
fn all_commands_work_with_a_token() {
    runs_all_commands(Login::Token);
}

#[test]
fn login_tests_cover_every_command() {
    let lines = SHORT.iter().map(|row| row.0).chain(LONG.iter().map(|row| row.0));
    let lines: Vec<&str> = lines.collect();
    let mut untested = BTreeSet::new();
    for command in norn_ctl::commands::COMMANDS {
        untested.extend(command.subs.iter().map(|sub| format!("{} {}", command.name, sub.name)));
        untested.extend(command.subs.is_empty().then(|| command.name.to_owned()));
    }
    untested.retain(|name| {
        !MEMBERSHIP.contains(&name.as_str())
            && !lines.iter().any(|line| line.contains(&format!("nornctl {name}")))
    });
    assert_eq!(
        untested.into_iter().collect::<Vec<_>>(),
        ["completion", "help", "options", "version"]
    );
}

#[test]
fn runbook_brings_back_deleted_keys_with_a_certificate() {
    let secured = Secured::start(1, Login::Certificate);
    secured.sh(r"for name in alive expired; do
            nornctl lease grant 600 | cut -d' ' -f2 > $name
            nornctl put /app/$name old --lease $(cat $name)
        done
        printf '\x00\xff' | nornctl put $'/app/\xfe'
        nornctl put /app/changed old && nornctl put /app/empty '' < /dev/null
        nornctl del --prefix /app/ && nornctl put /app/changed new
        nornctl lease revoke $(cat expired)");
    let runbooks = page::read("operating/runbooks.md");
    let (_, section) = runbooks.split_once("## Bring back deleted keys").unwrap();
    let steps = page::blocks(section.split("\n## ").next().unwrap(), "sh");
    let output = secured.run(&steps.concat().replace("1233", "6"));
    assert_eq!(output.status.code(), Some(1), "{output:#?}");
    assert_eq!(
        output.stdout,
        "Skipped \"/app/expired\": its lease has expired (see --detach-expired-leases)\n\
         Keys created: 3. Left alone, because they exist: 1.\n"
    );
    let keys_only = "nornctl get --prefix /app/ --rev 6 --keys-only -w json | nornctl import -";
    assert!(secured.sh(&format!("{keys_only} 2>&1 || true")).contains("all values are empty"));
    let again = secured.sh("nornctl import --detach-expired-leases - < deleted.json");
    assert_eq!(again, "Keys created: 1. Left alone, because they exist: 4.\n");
    let state = |flags| secured.sh(&format!("nornctl get --prefix /app/ --hex {flags}"));
    let old = r"\x6f\x6c\x64";
    let new = r"\x6e\x65\x77";
    let mut expected: Vec<String> = state("--rev 6").lines().map(str::to_owned).collect();
    assert_eq!(
        (expected.len(), std::mem::replace(&mut expected[3], new.to_owned())),
        (10, old.into())
    );
    assert_eq!(state("").lines().collect::<Vec<_>>(), expected);
    assert!(secured.sh("nornctl lease timetolive $(cat alive) --keys").contains("[/app/alive]"));
}

#[test]
fn debug_output_has_no_secret() {
    for login in ["--user=u:secret", "--user=u --password=secret", "--auth-jwt-token=secret"] {
        let mut command = std::process::Command::new(norn_tests::command::nornctl_path());
        command.args(login.split(' ')).args(["--debug", "version"]);

        let output = run(&mut command, TIMEOUT);
        assert!(output.stderr.contains("***") && !output.stderr.contains("secret"), "{output:?}");
    }
}
