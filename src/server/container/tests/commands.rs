//! Which program runs, under which name, and with which listener.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use super::container::Container;
use crate::container::plan::Plan;

#[test]
fn process_is_named_etcd_wherever_the_old_images_ran_etcd() {
    for (container, name) in [
        (Container::default_image(), "nornd"),
        (Container::default_image().args("/usr/bin/nornd"), "nornd"),
        (Container::default_image().script("etcd"), "etcd"),
        (Container::drop_in(), "etcd"),
        (Container::drop_in().args("--name=a"), "etcd"),
        (Container::drop_in().script("etcd"), "etcd"),
        (Container::drop_in().args("nornd"), "nornd"),
        (Container::bitnami().script("run.sh"), "etcd"),
    ] {
        assert_eq!(container.start().process_name, name, "{:?}", container.invocation);
    }
}

#[test]
fn other_commands_keep_their_bytes() {
    let binary = OsString::from_vec(vec![0xff, b'\n']);
    for mut container in [Container::default_image(), Container::drop_in()] {
        container.invocation.arguments = vec!["etcdctl".into(), binary.clone()];
        container.invocation.variables.set("VALUE", &binary);

        let Plan::Command { program, arguments, variables } = container.plan() else {
            panic!("the command does not run");
        };
        assert_eq!(program, "etcdctl");
        assert_eq!(arguments, std::slice::from_ref(&binary));
        assert_eq!(variables, container.invocation.variables);
    }
}

#[test]
fn other_commands_get_the_variables_whose_files_are_readable() {
    let container = Container::drop_in()
        .file("/secret", "two words\n")
        .env("ETCD_NAME_FILE=/missing ETCD_ROOT_PASSWORD_FILE=/secret")
        .args("sh");

    let Plan::Command { variables, .. } = container.plan() else { panic!("no shell runs") };
    assert_eq!(variables.text("ETCD_ROOT_PASSWORD").unwrap(), "two words");
}

#[test]
fn help_and_proxies_are_never_refused() {
    for words in ["--help", "--name a -h", "-version", "gateway start", "grpc-proxy start"] {
        for container in [Container::default_image(), Container::drop_in()] {
            let container = container.volume("/bitnami").etcd_store("/bitnami/other");
            container.env("ETCD_NAME_FILE=/missing").args(words).assert_unchanged();
        }
    }
}

#[test]
fn invalid_settings_are_left_to_the_server() {
    let container = Container::default_image().volume("/data").etcd_store("/data");

    container.clone().args("--nmae a").assert_unchanged();
    container.clone().args("--name a").env("ETCD_NAME=b").assert_unchanged();
    container.clone().args("--config-file /missing").assert_unchanged();
    container.clone().file("/c", "a: [").args("--config-file /c").assert_unchanged();
    container.pipe("/c").args("--config-file /c").assert_unchanged();
}

#[test]
fn image_listens_on_all_addresses_only_where_it_has_defaults() {
    for container in [Container::default_image(), Container::bitnami()] {
        let start = container.env("ETCD_ADVERTISE_CLIENT_URLS=").args("--name a").start();

        assert_eq!(start.variables.text("ETCD_LISTEN_CLIENT_URLS").unwrap(), "http://0.0.0.0:2379");
        assert_eq!(start.variables.with_prefix("ETCD_ADVERTISE"), []);
        assert_eq!(start.arguments, ["--advertise-client-urls=", "--name", "a"]);
    }

    Container::default_image().script("etcd").assert_unchanged();
    Container::default_image().args("nornd").assert_unchanged();
    Container::drop_in().assert_unchanged();
}

#[test]
fn defaults_yield_to_flags_and_variables() {
    let flags = "-data-dir /d -listen-client-urls=http://[::]:1 --advertise-client-urls http://a:1";
    Container::default_image().args(flags).assert_unchanged();

    let variables = "ETCD_DATA_DIR=/d ETCD_LISTEN_CLIENT_URLS=http://[::]:1 \
                     ETCD_ADVERTISE_CLIENT_URLS=http://a:1";
    Container::default_image().env(variables).assert_unchanged();
}

#[test]
fn value_that_looks_like_a_flag_is_not_one() {
    let container =
        Container::default_image().args("--name --data-dir=x --initial-cluster-token --help");
    assert_eq!(container.data_dir().unwrap(), "/var/lib/norn/default.etcd");
}
