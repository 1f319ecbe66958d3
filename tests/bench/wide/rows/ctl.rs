//! The commands and output formats of `nornctl` and `etcdctl`.

use std::fmt::Write as _;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::leases::{LONG_TTL, ensure_leases, grant};
use super::ranges::delete_all;
use crate::wide::dataset::{self, Dataset};
use crate::wide::meter::Cost;
use crate::wide::outcome::{Outcome, expect_at_least, expect_count};
use crate::wide::row::{Group, Row, alone};
use crate::wide::tool::{Program, Tool};
use crate::wide::trial::{Setup, Trial};

const SMALL: Dataset = Dataset::new("/small/", 4_000).with_values(100);
const LARGE: Dataset = Dataset::new("/large/", 250).with_values(20_000);
const FORMATS: [&str; 4] = ["simple", "json", "fields", "protobuf"];
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Commands whose work has no size, and the formats in which they are measured. The larger size
/// runs them ten times.
const FIXED_COMMANDS: [(&str, &[&str]); 13] = [
    ("version", &["simple"]),
    ("put key value", &["simple"]),
    ("get key", &["simple"]),
    ("del key", &["simple"]),
    ("lease grant 3600", &["simple"]),
    ("lock name true", &["simple"]),
    ("member list", &["simple", "json", "table", "fields"]),
    ("endpoint status", &["simple", "json", "table", "fields"]),
    ("endpoint health", &["simple"]),
    ("endpoint hashkv", &["simple"]),
    ("alarm list", &["simple"]),
    ("alarm disarm", &["simple"]),
    ("auth status", &["simple"]),
];

pub(super) fn groups() -> Vec<Group> {
    let mut fixed = Vec::new();
    for (command, formats) in FIXED_COMMANDS {
        fixed.extend(formats.iter().map(|format| repeated(&format!("{command} -w {format}"))));
    }
    fixed.extend([
        repeated("defrag"),
        repeated("endpoint version").norn_only(),
        repeated("scrub").norn_only(),
        repeated("top --count=1 --interval=10ms").norn_only(),
        compaction(),
        lease_commands(),
        user_commands(),
        elect(),
        txn(),
        put_from_input(),
    ]);

    let mut sized = Vec::new();
    for format in FORMATS {
        sized.push(get(&format!("-w {format}"), SMALL));
        sized.push(get(&format!("-w {format}"), LARGE));
        sized.push(watch(format));
    }
    sized.extend(["--hex", "--keys-only", "--print-value-only"].map(|flag| get(flag, SMALL)));
    sized.extend(["simple", "json", "fields"].map(lease_list));
    sized.extend([
        browse("ls /small/"),
        browse("du /small/"),
        lease_keys(),
        delete(),
        snapshot_save(),
        import("import", Dataset::new("/imported/", 500)),
        import("import, large values", Dataset { prefix: "/imported-large/", ..LARGE }),
        mirror("make-mirror, copy", Dataset::new("/copied/", 150), false),
        mirror(
            "make-mirror, large values",
            Dataset { prefix: "/big/", usual_count: 100, ..LARGE },
            false,
        ),
        mirror(
            "make-mirror, follow",
            Dataset::new("/followed/", 150).with_puts_per_revision(1),
            true,
        ),
    ]);

    vec![Group::new("ctl", Setup::OneMember, fixed), Group::new("ctl", Setup::OneMember, sized)]
}

fn ctl<'a>(trial: &'a Trial, line: &str) -> Tool<'a> {
    Tool::new(trial, Program::Ctl, line)
}

fn repeated(line: &str) -> Row {
    let name = line.trim_end_matches(" -w simple");
    let line = line.to_owned();

    alone(name, async move |trial| ctl(trial, &line).repeat(trial.scaled(1)).await)
}

/// Runs the commands that `lines` returns: once at the usual size, and ten times at the larger.
async fn run_script(trial: &Trial, lines: impl AsyncFn() -> Outcome<Vec<String>>) -> Outcome<Cost> {
    let mut total = Cost::default();

    for _ in 0..trial.scaled(1) {
        for line in lines().await? {
            total.add(ctl(trial, &line).run().await?);
        }
    }
    Ok(total)
}

fn compaction() -> Row {
    alone("compaction", async |trial| {
        let lines = async || {
            trial.client.put("key", "value").await?;
            Ok(vec![format!("compaction {}", trial.revision().await?)])
        };
        run_script(trial, lines).await
    })
}

fn lease_commands() -> Row {
    alone("lease keep-alive and revoke", async |trial| {
        let lines = async || {
            let id = grant(trial, LONG_TTL).await?;
            Ok(vec![format!("lease keep-alive --once {id:x}"), format!("lease revoke {id:x}")])
        };
        run_script(trial, lines).await
    })
}

fn user_commands() -> Row {
    const LINES: [&str; 12] = [
        "user add alice --no-password",
        "role add app",
        "role grant-permission app read /app/ --prefix",
        "user grant-role alice app",
        "user get alice --detail",
        "role get app",
        "user list",
        "role list",
        "user revoke-role alice app",
        "role revoke-permission app /app/ --prefix",
        "role delete app",
        "user delete alice",
    ];

    alone("user and role commands", async |trial| {
        run_script(trial, async || Ok(LINES.map(str::to_owned).into())).await
    })
}

fn elect() -> Row {
    alone("elect", async |trial| {
        let mut total = Cost::default();

        // A candidate that is killed leads until its lease expires, so each has its own election.
        for number in 0..trial.scaled(1) {
            let line = format!("elect election-{number} proposal");
            total.add(ctl(trial, &line).ending_with("proposal").run().await?);
        }
        Ok(total)
    })
}

fn txn() -> Row {
    alone("txn", async |trial| {
        let count = trial.scaled(12);

        let mut input = String::from("version(\"absent\") = \"0\"\n\n");
        for index in 0..count {
            let _ = writeln!(input, "put /txn/{index} value");
        }
        std::fs::write(trial.dir.join("input"), input + "\n\n")?;

        ctl(trial, "txn").reading("input").printing(count * "OK\n".len()).repeat(3).await
    })
}

fn put_from_input() -> Row {
    alone("put from the input", async |trial| {
        std::fs::write(trial.dir.join("input"), dataset::value(0, trial.scaled(100_000)))?;
        ctl(trial, "put large").reading("input").printing("OK".len()).repeat(3).await
    })
}

fn get(flags: &str, dataset: Dataset) -> Row {
    let values = dataset.prefix.trim_matches('/');
    let line = format!("get {} --prefix {flags}", dataset.prefix);
    let bytes_per_key = if flags == "--keys-only" { 16 } else { dataset.value_bytes };

    alone(&format!("get {flags}, {values} values"), async move |trial| {
        let stored = dataset.ensure(trial).await?;
        ctl(trial, &line).printing(stored.count * bytes_per_key).run().await
    })
}

/// Prints the history of the small keys, and then a last event.
fn watch(format: &'static str) -> Row {
    alone(&format!("watch -w {format}"), async move |trial| {
        let stored = SMALL.ensure(trial).await?;

        let last_value = format!("the last event in {format}");
        trial.client.put(SMALL.key(0), last_value.as_str()).await?;
        let printed =
            if format == "json" { BASE64_STANDARD.encode(last_value) } else { last_value };

        let line = format!("watch /small/ --prefix --rev {} -w {format}", stored.first_revision);
        ctl(trial, &line).ending_with(&printed).printing(stored.value_bytes()).run().await
    })
}

fn browse(line: &'static str) -> Row {
    let row = alone(line, async move |trial| {
        SMALL.ensure(trial).await?;
        ctl(trial, line).printing(1).run().await
    });
    row.norn_only()
}

fn lease_list(format: &'static str) -> Row {
    alone(&format!("lease list -w {format}"), async move |trial| {
        let count = ensure_leases(trial, 500).await?.len();
        ctl(trial, &format!("lease list -w {format}")).printing(count * 16).repeat(3).await
    })
}

fn lease_keys() -> Row {
    alone("lease timetolive --keys", async |trial| {
        let lease = grant(trial, LONG_TTL).await?;
        let stored = Dataset { lease, ..Dataset::new("/leased/", 1_000) }.write(trial).await?;

        let line = format!("lease timetolive {lease:x} --keys");
        ctl(trial, &line).printing(stored.count * 16).repeat(3).await
    })
}

fn delete() -> Row {
    alone("del --prefix --prev-kv", async |trial| {
        let stored = Dataset::new("/deleted/", 1_000).write(trial).await?;
        ctl(trial, "del /deleted/ --prefix --prev-kv").printing(stored.value_bytes()).run().await
    })
}

fn snapshot_save() -> Row {
    alone("snapshot save", async |trial| {
        let stored = LARGE.ensure(trial).await?;
        let cost = ctl(trial, "snapshot save saved.db").run().await?;

        let bytes = std::fs::metadata(trial.dir.join("saved.db"))?.len() as usize;
        expect_at_least("bytes", bytes, stored.value_bytes())?;
        Ok(cost)
    })
}

fn import(name: &str, dataset: Dataset) -> Row {
    let row = alone(name, async move |trial| {
        let stored = dataset.write(trial).await?;
        let save = format!("get {} --prefix -w json", dataset.prefix);
        ctl(trial, &save).save_output("keys.json").await?;
        delete_all(trial, &stored, false).await?;

        let cost = ctl(trial, "import keys.json").run().await?;
        expect_count("keys", dataset.count_keys(trial).await?, stored.count)?;
        Ok(cost)
    });
    row.norn_only()
}

/// Mirrors a data set to another prefix of the same cluster.
fn mirror(name: &str, dataset: Dataset, is_from_history: bool) -> Row {
    const MIRRORED: Dataset = Dataset::new("/mirrored/", 0);

    alone(name, async move |trial| {
        let stored = dataset.write(trial).await?;
        trial.call(norn_client::method::DELETE, MIRRORED.delete()).await?;

        let revision = if is_from_history { stored.first_revision } else { 0 };
        let line = format!(
            "make-mirror {} --prefix={} --dest-prefix={} --rev={revision}",
            trial.address, dataset.prefix, MIRRORED.prefix
        );
        let mirrored = async {
            while MIRRORED.count_keys(trial).await? < stored.count {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let cost = ctl(trial, &line).run_until(mirrored).await?;

        expect_count("keys", MIRRORED.count_keys(trial).await?, stored.count)?;
        Ok(cost)
    })
}
