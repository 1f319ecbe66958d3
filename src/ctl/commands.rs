//! The commands, one file per noun, and the dispatch table.

pub mod alarm;
pub mod auth;
pub mod check;
mod diagnose;
mod du;
pub mod endpoint;
mod endpoint_version;
mod hierarchy;
mod import;
pub mod kv;
mod leader;
pub mod lease;
pub mod lock;
mod ls;
pub mod maintenance;
pub mod member;
mod metrics;
pub mod migrate;
pub mod mirror;
mod scrub;
pub mod snapshot;
mod top;
pub mod txn;
pub mod watch;

use norn_command::completion;
use norn_command::exit::{self, CommandError, CommandResult};
pub use norn_command::{API_VERSION, VERSION};

pub use crate::context::Context;
pub use crate::flag_defaults::{COMMANDS, GLOBALS, grammar, spec};

#[allow(deprecated)]
#[doc(hidden)]
pub use crate::compat::session;

pub async fn run(context: Context) -> CommandResult {
    let c = &context;
    match c.line.path.as_slice() {
        ["get"] => kv::get(c).await,
        ["put"] => kv::put(c).await,
        ["del"] => kv::del(c).await,
        ["ls"] => ls::ls(c).await,
        ["du"] => du::du(c).await,
        ["import"] => import::import(c).await,
        ["compaction"] => kv::compaction(c).await,
        ["txn"] => txn::txn(c).await,
        ["watch"] => watch::watch(c).await,
        ["lease", "grant"] => lease::grant(c).await,
        ["lease", "revoke"] => lease::revoke(c).await,
        ["lease", "timetolive"] => lease::time_to_live(c).await,
        ["lease", "list"] => lease::list(c).await,
        ["lease", "keep-alive"] => lease::keep_alive(c).await,
        ["member", "add"] => member::add(c).await,
        ["member", "list"] => member::list(c).await,
        ["member", "remove"] => member::remove(c).await,
        ["member", "replace"] => member::replace(c).await,
        ["member", "update"] => member::update(c).await,
        ["member", "promote"] => member::promote(c).await,
        ["endpoint", "health"] => endpoint::health(c).await,
        ["endpoint", "status"] => endpoint::status(c).await,
        ["endpoint", "hashkv"] => endpoint::hash_kv(c).await,
        ["endpoint", "version"] => endpoint_version::version(c).await,
        ["alarm", "list"] => alarm::list(c).await,
        ["alarm", "disarm"] => alarm::disarm(c).await,
        ["defrag"] => maintenance::defrag(c).await,
        ["scrub"] => scrub::scrub(c).await,
        ["diagnose"] => diagnose::diagnose(c).await,
        ["top"] => top::top(c).await,
        ["move-leader"] => maintenance::move_leader(c).await,
        ["downgrade", action] => maintenance::downgrade(c, action).await,
        ["snapshot", "save"] => snapshot::save(c).await,
        ["migrate"] => migrate::migrate(c).await,
        ["make-mirror"] => mirror::make_mirror(c).await,
        ["check", "perf"] => check::perf(c).await,
        ["check", "datascale"] => check::datascale(c).await,
        ["lock"] => lock::lock(c).await,
        ["elect"] => lock::elect(c).await,
        ["auth", action] => auth::auth(c, action).await,
        ["user", action] => auth::user(c, action).await,
        ["role", action] => auth::role(c, action).await,
        ["version"] => {
            println!("{} version: {VERSION}\nAPI version: {API_VERSION}", c.grammar.program);
            Ok(())
        }
        ["completion"] => completion::run(&c.grammar, &c.line),
        ["options"] => {
            print!("{}", c.grammar.global_options_help());
            Ok(())
        }
        other => Err(CommandError::new(
            exit::BAD_FEATURE,
            format!("{} is not supported by {}", other.join(" "), c.grammar.program),
        )),
    }
}
