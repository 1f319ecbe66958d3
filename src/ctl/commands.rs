//! The commands, one file per noun, and the dispatch table.

pub(crate) mod alarm;
pub(crate) mod auth;
pub(crate) mod check;
mod diagnose;
mod du;
pub(crate) mod endpoint;
mod endpoint_version;
mod hierarchy;
mod http_connection;
mod import;
mod init;
pub(crate) mod kv;
mod leader;
pub(crate) mod lease;
pub mod lock;
mod ls;
pub(crate) mod maintenance;
pub(crate) mod member;
mod metrics;
pub(crate) mod migrate;
pub(crate) mod mirror;
mod scrub;
pub(crate) mod snapshot;
mod top;
pub(crate) mod txn;
mod usage;
pub(crate) mod watch;

use norn_command::exit::{self, CommandError, CommandResult};
pub use norn_command::{API_VERSION, VERSION};

pub use crate::context::Context;
pub use crate::flag_defaults::{COMMANDS, GLOBALS, grammar};

pub async fn run(context: Context) -> CommandResult {
    let context = &context;
    usage::check(context)?;

    match context.line.path.as_slice() {
        ["get"] => kv::get(context).await,
        ["put"] => kv::put(context).await,
        ["del"] => kv::del(context).await,
        ["ls"] => ls::ls(context).await,
        ["du"] => du::du(context).await,
        ["import"] => import::import(context).await,
        ["compaction"] => kv::compaction(context).await,
        ["txn"] => txn::txn(context).await,
        ["watch"] => watch::watch(context).await,
        ["lease", "grant"] => lease::grant(context).await,
        ["lease", "revoke"] => lease::revoke(context).await,
        ["lease", "timetolive"] => lease::time_to_live(context).await,
        ["lease", "list"] => lease::list(context).await,
        ["lease", "keep-alive"] => lease::keep_alive(context).await,
        ["member", "add"] => member::add(context).await,
        ["member", "list"] => member::list(context).await,
        ["member", "remove"] => member::remove(context).await,
        ["member", "replace"] => member::replace(context).await,
        ["member", "update"] => member::update(context).await,
        ["member", "promote"] => member::promote(context).await,
        ["endpoint", "health"] => endpoint::health(context).await,
        ["endpoint", "status"] => endpoint::status(context).await,
        ["endpoint", "hashkv"] => endpoint::hash_kv(context).await,
        ["endpoint", "version"] => endpoint_version::version(context).await,
        ["alarm", "list"] => alarm::list(context).await,
        ["alarm", "disarm"] => alarm::disarm(context).await,
        ["defrag"] => maintenance::defrag(context).await,
        ["init"] => init::init(context).await,
        ["scrub"] => scrub::scrub(context).await,
        ["diagnose"] => diagnose::diagnose(context).await,
        ["top"] => top::top(context).await,
        ["move-leader"] => maintenance::move_leader(context).await,
        ["downgrade", action] => maintenance::downgrade(context, action).await,
        ["snapshot", "save"] => snapshot::save(context).await,
        ["migrate"] => migrate::migrate(context).await,
        ["make-mirror"] => mirror::make_mirror(context).await,
        ["check", "perf"] => check::perf(context).await,
        ["check", "datascale"] => check::datascale(context).await,
        ["lock"] => lock::lock(context).await,
        ["elect"] => lock::elect(context).await,
        ["auth", action] => auth::auth(context, action).await,
        ["user", action] => auth::user(context, action).await,
        ["role", action] => auth::role(context, action).await,
        ["version"] => {
            println!("{} version: {VERSION}\nAPI version: {API_VERSION}", context.grammar.program);
            Ok(())
        }
        other => Err(CommandError::new(
            exit::BAD_FEATURE,
            format!("{} is not supported by {}", other.join(" "), context.grammar.program),
        )),
    }
}
