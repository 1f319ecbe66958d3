//! The settings of Bitnami's image, also after a change from that image to etcd's.

use std::path::Path;

use norn_server::config::MemberConfig;

use super::container::Container;
use crate::container::execute::restore_arguments;
use crate::container::plan::Warning;

const DATA: &str = "/bitnami/etcd/data";
const MARKER: &str = "/bitnami/etcd/data/member/image-ignores-root-password";
const NAMED: &str = "ETCD_DATA_DIR=/bitnami/etcd/data";

fn with_password() -> Container {
    Container::drop_in().volume("/bitnami/etcd").env("ETCD_ROOT_PASSWORD=secret")
}

/// A store as Bitnami's image leaves it.
fn with_store() -> Container {
    Container::bitnami().etcd_store(DATA).owner(DATA, 1001)
}

fn with_snapshot() -> Container {
    let container = Container::bitnami().file("/init-snapshot/db", "");
    container.env("ETCD_START_FROM_SNAPSHOT=yes ETCD_INIT_SNAPSHOT_FILENAME=db")
}

#[track_caller]
fn uid(container: &Container) -> Option<u32> {
    container.start().user.map(|user| user.uid)
}

#[track_caller]
fn restore_command(container: &Container) -> String {
    let restore = container.start().restore.expect("a restore");
    let config = MemberConfig::from_flags(&restore.settings).unwrap();

    restore_arguments(&restore.snapshot, &config).join(" ".as_ref()).into_string().unwrap()
}

#[test]
fn start_script_demands_a_password() {
    let mounted = Container::drop_in().volume("/bitnami/etcd");
    let reason = "Set ETCD_ROOT_PASSWORD";

    mounted.assert_refused(reason);
    mounted.clone().script("run.sh").env(NAMED).assert_refused(reason);
    Container::drop_in().env("ALLOW_NONE_AUTHENTICATION=no").assert_refused(reason);
    Container::drop_in().env("ALLOW_NONE_AUTHENTICATION=TRUE").start();

    assert_eq!(mounted.clone().script("etcd").data_dir().unwrap(), DATA);
    assert!(mounted.args("--initial-root-password-file /p").start().root_password.is_none());
}

#[test]
fn password_leaves_the_environment() {
    let start = with_password().env("ALLOW_NONE_AUTHENTICATION=no").start();

    assert_eq!(start.root_password.unwrap(), "secret");
    assert!(!start.variables.has("ETCD_ROOT_PASSWORD"));
    assert!(!start.variables.has("ALLOW_NONE_AUTHENTICATION"));
}

#[test]
fn password_applies_in_both_images_and_with_every_command() {
    for image in [Container::default_image(), Container::drop_in()] {
        for container in [image.clone(), image.clone().script("etcd"), image.args("nornd")] {
            let with = |variables| container.clone().file("/p", "secret\n").env(variables);

            for variable in ["ETCD_ROOT_PASSWORD=secret", "ETCD_ROOT_PASSWORD_FILE=/p"] {
                assert_eq!(with(variable).start().root_password.unwrap(), "secret");
            }
            for variable in ["ETCD_ROOT_PASSWORD=", "ALLOW_NONE_AUTHENTICATION=no"] {
                with(variable).assert_refused("Set ETCD_ROOT_PASSWORD");
            }

            let waived = with("ETCD_ROOT_PASSWORD= ALLOW_NONE_AUTHENTICATION=yes");
            assert!(waived.start().root_password.is_none());
        }
    }
}

#[test]
fn password_applies_even_if_the_configuration_cannot_be_inspected() {
    let container = with_password().pipe("/c").args("--config-file /c");
    assert_eq!(container.start().root_password.unwrap(), "secret");
}

#[test]
fn files_of_variables_are_read_as_they_were_saved() {
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let with_files = |name: &[u8], password: &[u8]| {
        let container = Container::drop_in().file("/name", name).file("/password", password);
        container.env("ETCD_NAME_FILE=/name ETCD_ROOT_PASSWORD_FILE=/password")
    };

    for container in [
        with_files(b"n1", b"a b "),
        with_files(b" n1 \n\n", b"a b \n"),
        with_files(b"\xef\xbb\xbfn1\r\n", b"\xef\xbb\xbfa b \r\n"),
        with_files(&utf16("\u{feff}n1\r\n"), &utf16("\u{feff}a b \r\n")),
    ] {
        let start = container.start();
        assert_eq!(start.variables.with_prefix("ETCD_NAME"), [("ETCD_NAME".into(), "n1".into())]);
        assert_eq!(start.root_password.unwrap(), "a b ");
    }

    with_files(b"n1\nn2\n", b"a").assert_refused("/name, which has text after its first line");
    with_files(b"n1", b"caf\xe9").assert_refused("/password, which cannot be read");
    Container::bitnami().env("ETCD_ROOT_PASSWORD_FILE=/missing").assert_refused("/missing");
}

#[test]
fn only_the_start_script_reads_bitnamis_configuration() {
    let path = "/opt/bitnami/etcd/conf/etcd.yaml";
    let container = Container::bitnami().file(path, format!("data-dir: {DATA}"));

    assert_eq!(container.start().variables.text("ETCD_CONFIG_FILE").unwrap(), path);
    assert!(!container.script("etcd").start().variables.has("ETCD_CONFIG_FILE"));
    Container::bitnami().env("ETCD_CFG_NAME=a").assert_refused("ETCD_CFG_NAME would be ignored");
}

#[test]
fn source_of_a_mount_does_not_make_it_bitnamis() {
    Container::drop_in().mount("/bitnami/etcd", "/var/lib/etcd", "rw").assert_unchanged();
}

#[test]
fn root_becomes_the_owner_of_the_data() {
    assert_eq!(uid(&Container::bitnami()), Some(1001));
    assert_eq!(uid(&with_store()), Some(1001));
    assert_eq!(uid(&with_store().script("etcd")), Some(1001));

    // Neither a backup that root has saved there, nor a directory of the image, is in the way.
    let backup = "/bitnami/etcd/data/backup.db";
    assert_eq!(uid(&with_store().file(backup, "").mode(backup, 0, 0o600)), Some(1001));
    let of_image = with_store().owner("/bitnami", 0).owner(&format!("{DATA}/member"), 1001);
    assert_eq!(uid(&of_image), Some(1001));

    assert_eq!(uid(&with_store().user(1001)), None);
    assert_eq!(uid(&with_store().owner(DATA, 0)), None);
    assert_eq!(uid(&Container::drop_in().env("ALLOW_NONE_AUTHENTICATION=yes")), None);
}

#[test]
fn root_stays_root_if_the_server_needs_one_of_its_files() {
    for path in ["member/snap/db", "member/wal/0.wal", "member/wal"] {
        assert_eq!(uid(&with_store().owner(&format!("{DATA}/{path}"), 0)), None, "{path}");
    }

    let with_key = with_store().file("/tls/key", "").mode("/tls/key", 7, 0o640);
    for flag in ["--peer-key-file=/tls/key", "--auth-token=jwt,priv-key=/tls/key"] {
        let mut container = with_key.clone().args(flag);
        assert_eq!(uid(&container), None, "{flag}");

        container.invocation.user.groups = vec![7];
        assert_eq!(uid(&container), Some(1001), "{flag}");
        assert_eq!(uid(&container.mode("/tls", 0, 0o700)), None, "{flag}");
    }

    assert_eq!(uid(&with_store().volume("/wal").args("--wal-dir /wal")), None);
    assert_eq!(uid(&with_store().args("--log-outputs stderr,/var/log/etcd.log")), None);
}

#[test]
fn volume_without_bitnamis_variables_is_run_as_by_etcds_image() {
    let container = Container::drop_in().volume("/bitnami/etcd").env(NAMED);

    container.assert_unchanged();
    container.etcd_store(DATA).assert_unchanged();
}

#[test]
fn request_for_the_start_script_is_never_dropped() {
    let container = Container::drop_in().volume("/bitnami/etcd").file("/empty", "").env(NAMED);

    for variable in
        ["ETCD_ROOT_PASSWORD=", "ETCD_ROOT_PASSWORD_FILE=/empty", "ETCD_START_FROM_SNAPSHOT=yes"]
    {
        container.clone().env(variable).assert_refused("Set ETCD_ROOT_PASSWORD");
    }

    let without_volume = Container::drop_in().file("/empty", "");
    without_volume.env("ETCD_ROOT_PASSWORD_FILE=/empty").assert_refused("Set ETCD_ROOT_PASSWORD");

    let start = container.env("ETCD_INITIAL_ROOT_PASSWORD_FILE=/empty").start();
    assert!(start.variables.has("ETCD_LISTEN_CLIENT_URLS") && start.user.is_some(), "{start:?}");
}

#[test]
fn password_that_etcd_may_have_ignored_stays_ignored() {
    let first = with_password().env(NAMED).etcd_store(DATA).start();
    assert!(first.root_password.is_none());
    assert_eq!(first.marker.as_deref(), Some(Path::new(MARKER)));
    assert_eq!(first.warnings, [Warning::IgnoredPassword { marker: MARKER.into() }]);

    let second = with_password().env(NAMED).norn_store(DATA).file(MARKER, "").start();
    assert!(second.root_password.is_none() && second.marker.is_none());
    assert_eq!(second.warnings, first.warnings);
}

#[test]
fn password_applies_wherever_etcds_image_cannot_have_run() {
    let lineage = "/bitnami/etcd/data/member/lineage.json";
    let config = "/opt/bitnami/etcd/conf/etcd.yaml";

    for container in [
        with_password().etcd_store(DATA),
        with_password().etcd_store(DATA).env(NAMED).script("run.sh"),
        with_password().etcd_store(DATA).env("ETCD_DATA_DIR=/bitnami/etcd"),
        with_password().etcd_store(DATA).env(NAMED).file(config, format!("data-dir: {DATA}")),
        with_password().env(NAMED),
        with_password().env(NAMED).volume("/bitnami/etcd/data/member/wal"),
        // The first start was killed before it had enabled authentication, or after its restore.
        with_password().env(NAMED).norn_store(DATA),
        with_password().env(NAMED).etcd_store(DATA).file(lineage, ""),
    ] {
        let start = container.start();
        assert!(start.root_password.is_some() && start.marker.is_none(), "{start:?}");
    }
}

#[test]
fn data_dir_variable_is_ignored_unless_it_leads_to_the_data() {
    for named in ["/bitnami/etcd", "/data", "relative"] {
        let start = with_store().env(&format!("ETCD_DATA_DIR={named}")).start();

        assert_eq!(start.variables.text("ETCD_DATA_DIR").unwrap(), DATA);
        assert!(matches!(start.warnings[..], [Warning::IgnoredDataDir { .. }]), "{start:?}");
        assert!(start.user.is_some());
    }

    let without_volume =
        Container::drop_in().env("ALLOW_NONE_AUTHENTICATION=1 ETCD_DATA_DIR=/data");
    assert_eq!(without_volume.data_dir().unwrap(), "/data");

    let named = Container::bitnami().env("ETCD_DATA_DIR=/data");
    assert_eq!(named.data_dir().unwrap(), DATA);

    let on_volume = named.volume("/data");
    assert_eq!(on_volume.data_dir().unwrap(), "/data");
    assert_eq!(on_volume.clone().etcd_store("/data").data_dir().unwrap(), "/data");

    let with_second = on_volume.etcd_store(DATA);
    assert_eq!(with_second.clone().dir("/data/member/wal").data_dir().unwrap(), DATA);

    let continued = with_second.clone().norn_store("/data").start();
    assert_eq!(continued.variables.text("ETCD_DATA_DIR").unwrap(), "/data");
    assert!(matches!(continued.warnings[..], [Warning::SecondStore { .. }]), "{continued:?}");

    with_second.etcd_store("/data").assert_refused("there are two stores");
}

#[test]
fn snapshot_is_restored_with_the_members_own_settings() {
    let member = with_snapshot().env(
        "ETCD_NAME=b ETCD_INITIAL_CLUSTER=a=http://a:1,b=http://b:1 ETCD_INITIAL_CLUSTER_TOKEN=t \
         ETCD_INITIAL_ADVERTISE_PEER_URLS=http://b:1",
    );
    assert_eq!(
        restore_command(&member),
        "snapshot restore /init-snapshot/db --data-dir /bitnami/etcd/data --name b \
         --initial-cluster a=http://a:1,b=http://b:1 --initial-cluster-token t \
         --initial-advertise-peer-urls http://b:1"
    );

    let alone = with_snapshot().file("/s/x", "").args("--name a --wal-dir /wal");
    assert_eq!(
        restore_command(&alone.env("ETCD_INIT_SNAPSHOTS_DIR=/s ETCD_INIT_SNAPSHOT_FILENAME=/x")),
        "snapshot restore /s//x --data-dir /bitnami/etcd/data --name a \
         --initial-cluster a=http://localhost:2380 --initial-cluster-token etcd-cluster \
         --initial-advertise-peer-urls http://localhost:2380 --wal-dir /wal"
    );
}

#[test]
fn snapshot_never_replaces_data() {
    let restarted = with_snapshot().etcd_store(DATA).start();
    assert!(restarted.restore.is_none());
    assert_eq!(restarted.warnings, [Warning::LeftoverSnapshot]);

    assert!(with_snapshot().script("etcd").start().restore.is_none());
    with_snapshot().etcd_store("/bitnami/etcd/old").assert_refused("store in /bitnami/etcd/old");

    let recovering = with_store().file("/snapshots/db-1", "").env("ETCD_DISASTER_RECOVERY=yes");
    let start = recovering.start();
    assert!(start.restore.is_none());
    assert_eq!(start.warnings, [Warning::IgnoredDisasterRecovery]);
}

#[test]
fn member_that_joins_a_running_cluster_restores_nothing() {
    let existing = with_snapshot().env("ETCD_INITIAL_CLUSTER_STATE=existing");
    assert!(existing.start().restore.is_some());

    let start = existing.env("ETCD_INITIAL_CLUSTER=a=http://a:1,default=http://b:1").start();
    assert!(start.restore.is_none());
    assert_eq!(start.warnings, [Warning::IgnoredSnapshot]);

    assert!(with_snapshot().env("ETCD_INITIAL_CLUSTER_STATE=join").start().restore.is_none());
    with_snapshot().env("ETCD_INITIAL_CLUSTER_STATE=auto").assert_refused("it is unclear");
}

#[test]
fn empty_directories_are_no_reason_to_skip_the_snapshot() {
    assert!(with_snapshot().dir("/bitnami/etcd/data/member/wal").start().restore.is_some());
}

#[test]
fn root_restores_a_snapshot_that_only_it_can_read() {
    let needs_root = |container: Container| container.start().restore.unwrap().needs_root;

    assert!(!needs_root(with_snapshot()));
    assert!(needs_root(with_snapshot().mode("/init-snapshot/db", 0, 0o600)));
}

#[test]
fn snapshot_is_not_skipped_because_the_configuration_is_a_pipe() {
    let piped = with_snapshot().pipe("/c").args("--config-file /c");

    piped.assert_refused("/c is not a regular file");
    assert!(piped.etcd_store(DATA).start().restore.is_none());

    // The server reports these mistakes itself, and does not start.
    assert!(with_snapshot().args("--config-file /missing").start().restore.is_none());
    assert!(with_snapshot().args("--nmae a").start().restore.is_none());
}

#[test]
fn member_does_not_start_empty_if_its_snapshot_cannot_be_restored() {
    let misspelt = with_snapshot().env("ETCD_INIT_SNAPSHOT_FILENAME=bd");
    misspelt.assert_refused("/init-snapshot/bd is not a file");

    with_snapshot().env("ETCD_INIT_SNAPSHOT_FILENAME=").assert_refused("is not a file");
    with_snapshot().env("ETCD_DISCOVERY_SRV=example.com").assert_refused("list of members");
}
