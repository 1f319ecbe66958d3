//! Where a member keeps its data, and when it refuses to start.

use super::container::Container;

const TWO_MEMBERS: &str = "--initial-cluster n1=http://n1:2380,n2=http://n2:2380";

#[test]
fn store_at_the_default_of_another_image_is_used() {
    for (volume, store) in [
        ("/var/lib/etcd", "/var/lib/etcd/n1.etcd"),
        ("/bitnami", "/bitnami/etcd/data"),
        ("/n1.etcd", "/n1.etcd"),
        ("/my 1st volume", "/my 1st volume/n1.etcd"),
    ] {
        let container = Container::default_image().volume(volume).etcd_store(store);
        assert_eq!(container.args("--name n1").data_dir().unwrap(), store);
    }
}

#[test]
fn no_member_starts_empty_beside_an_unexplained_store() {
    let container = Container::default_image().volume("/var/lib/etcd");
    let container = container.etcd_store("/var/lib/etcd/n1.etcd");
    let reason = "a volume has a store in /var/lib/etcd/n1.etcd";

    container.clone().args("--name n2").assert_refused(reason);
    container.clone().args("--name n1").volume("/var/lib/norn").assert_refused(reason);
    container.clone().args("--name n1 --data-dir /var/lib/etcd").assert_refused(reason);
    container.clone().args("--name n2 --data-dir /elsewhere").assert_refused(reason);

    let second = container.volume("/bitnami").etcd_store("/bitnami/etcd/data");
    second.args("--name n1").assert_refused(reason);
}

#[test]
fn directory_with_data_is_used_whatever_else_is_mounted() {
    let container = Container::drop_in().volume("/a").etcd_store("/a").etcd_store("/b");

    container.clone().args("--data-dir /b").assert_unchanged();
    container.clone().args("--data-dir ../../../b").assert_unchanged();
    container.etcd_store("/var/lib/etcd/default.etcd").assert_unchanged();
}

#[test]
fn closed_directory_counts_as_a_store_if_its_name_suggests_one() {
    let closed = |path| Container::default_image().volume(path).mode(path, 0, 0o700);

    closed("/etcd-data").assert_refused("store in /etcd-data");
    assert_eq!(closed("/certs").data_dir().unwrap(), "/var/lib/norn/default.etcd");
    assert_eq!(closed("/etc/etcd").data_dir().unwrap(), "/var/lib/norn/default.etcd");

    let closed_member = Container::default_image().volume("/store").etcd_store("/store");
    closed_member.mode("/store/member", 0, 0o700).assert_refused("store in /store");
}

#[test]
fn hidden_and_deep_stores_are_not_searched() {
    for store in ["/data/.snapshot/default.etcd", "/data/a/b/default.etcd"] {
        let container = Container::drop_in().volume("/data").etcd_store(store);
        container.args("--data-dir /data/new").assert_unchanged();
    }
}

#[test]
fn new_store_goes_to_the_volume_that_is_meant_for_it() {
    for (volume, data_dir) in [
        ("/var/lib/norn", "/var/lib/norn/default.etcd"),
        ("/var/lib/etcd", "/var/lib/etcd/n1.etcd"),
        ("/bitnami/etcd", "/bitnami/etcd/data"),
        ("/etcd-data", "/etcd-data/n1.etcd"),
        ("/data", "/data/n1.etcd"),
        ("/certs", "/var/lib/norn/default.etcd"),
        ("/etc/etcd", "/var/lib/norn/default.etcd"),
    ] {
        let container = Container::default_image().volume(volume).args("--name n1");
        assert_eq!(container.data_dir().unwrap(), data_dir);
    }
}

#[test]
fn volume_with_other_files_is_meant_for_data_only_by_an_evident_name() {
    let with_file = |volume: &str, name: &str| {
        Container::drop_in().volume(volume).file(&format!("{volume}/{name}"), "").data_dir()
    };

    assert_eq!(with_file("/data", "README"), None);
    assert_eq!(with_file("/data", "lost+found").unwrap(), "/data/default.etcd");
    assert_eq!(with_file("/data", ".gitkeep").unwrap(), "/data/default.etcd");
    assert_eq!(with_file("/etcd-data", "README").unwrap(), "/etcd-data/default.etcd");

    Container::drop_in().dir("/etcd-data").mount("/host", "/etcd-data", "ro").assert_unchanged();
}

#[test]
fn anonymous_volume_of_the_image_is_no_volume() {
    let source = format!("/volumes/{}/_data", "3f".repeat(32));
    let container = Container::default_image().mount(&source, "/var/lib/norn", "rw");

    assert_eq!(container.volume("/data").data_dir().unwrap(), "/data/default.etcd");
}

#[test]
fn named_directory_must_be_on_the_volume_for_data() {
    let container = Container::drop_in().volume("/var/lib/etcd");

    container.clone().args("--data-dir /data").assert_refused("/data is not on a volume");
    container.clone().args("--data-dir /var/lib/etcd2").assert_refused("is not on a volume");
    container.link("/data", "/var/lib/etcd").args("--data-dir /data/new").assert_unchanged();
    Container::drop_in().args("--data-dir /data").assert_unchanged();
}

#[test]
fn member_that_was_moved_aside_does_not_block_its_replacement() {
    let container = Container::drop_in().volume("/store").etcd_store("/store/data.old");
    container.args("--data-dir /store/data").assert_unchanged();
}

#[test]
fn members_can_share_a_volume() {
    let container = Container::drop_in().volume("/data").etcd_store("/data/n2.etcd");
    let container = container.args("--name n1");

    assert_eq!(container.clone().args(TWO_MEMBERS).data_dir().unwrap(), "/data/n1.etcd");
    container.assert_refused("store in /data/n2.etcd");
}

#[test]
fn member_that_derives_its_name_may_own_any_store() {
    let unnamed = |container: Container| {
        container.volume("/var/lib/etcd").args("--initial-cluster-state auto").args(TWO_MEMBERS)
    };

    unnamed(Container::drop_in()).etcd_store("/var/lib/etcd/n1.etcd").assert_unchanged();

    let with_default = unnamed(Container::drop_in()).etcd_store("/var/lib/etcd/default.etcd");
    assert_eq!(with_default.data_dir().unwrap(), "/var/lib/etcd/default.etcd");

    let elsewhere = unnamed(Container::default_image()).etcd_store("/var/lib/etcd/n1.etcd");
    elsewhere.assert_refused("store in /var/lib/etcd/n1.etcd");
}

#[test]
fn configuration_file_is_read_as_the_server_reads_it() {
    let with_file = |content: &[u8]| {
        let container = Container::drop_in().volume("/store").etcd_store("/store/n1");
        container.file("/c.yaml", content).args("--config-file /c.yaml")
    };
    let utf16: Vec<u8> =
        "\u{feff}data-dir: /store/n1\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();

    for content in [
        &b"data-dir:\n  /store/n1\n"[..],
        b"{\"Data-Dir\": \"\\/store\\/n1\"}",
        b"x: &dir /store/n1\ndata-dir: *dir\n",
        b"data-dir: /wrong\ndata-dir: /store/n1\n",
        &utf16,
    ] {
        with_file(content).assert_unchanged();
    }

    let commented = with_file(b"name: n1 # data-dir: /store/n1\n").env("ETCD_DATA_DIR=/store/n1");
    commented.assert_refused("Set data-dir in /c.yaml");
}

#[test]
fn configuration_file_must_name_a_directory_that_is_not_the_servers_default() {
    let container = Container::default_image().file("/c", "name: n1").env("ETCD_CONFIG_FILE=/c");

    container.clone().volume("/var/lib/norn").assert_unchanged();
    container.volume("/var/lib/etcd").assert_refused("Add \"data-dir: /var/lib/etcd/n1.etcd\"");
}
