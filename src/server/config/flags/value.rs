//! Validates the value of one setting. A flag, a variable and a key of the configuration file all
//! pass through [`check`].

use norn_go::urls::{self as url, UrlError};
use norn_go::{parse_boolean, parse_duration_ns, parse_int, parse_uint};

use super::{Flag, FlagKind, parse_feature_gates};
use crate::config::error::GateError;
use crate::config::key_limits;
use crate::config::memory_budget::{self, BudgetError};

/// Why a value is rejected.
#[derive(Debug, thiserror::Error)]
pub(in crate::config) enum ValueError {
    #[error("parse error")]
    Malformed,
    #[error("must be {}", alternatives(.0))]
    NotAllowed(&'static [&'static str]),
    #[error(transparent)]
    Budget(#[from] BudgetError),
    #[error(transparent)]
    KeyLimit(#[from] key_limits::KeyLimitError),
    #[error(transparent)]
    Gates(#[from] GateError),
    #[error(transparent)]
    Url(#[from] UrlError),
}

fn alternatives(allowed: &[&str]) -> String {
    let named: Vec<&str> = allowed.iter().copied().filter(|value| !value.is_empty()).collect();
    match named.split_last() {
        Some((last, others @ [_, ..])) => format!("{} or {last}", others.join(", ")),
        _ => named.concat(),
    }
}

pub(in crate::config) fn check(flag: &Flag, value: &str) -> Result<(), ValueError> {
    match flag.kind {
        FlagKind::Text => match flag.name {
            "feature-gates" => Ok(parse_feature_gates(value).map(drop)?),
            "max-keys-per-prefix" => Ok(key_limits::parse(value).map(drop)?),
            "memory-budget" => Ok(memory_budget::parse(value).map(drop)?),
            _ => Ok(()),
        },
        FlagKind::Bool => parse_boolean(value).map(drop).map_err(|_| ValueError::Malformed),
        FlagKind::Uint => parse_uint(value).map(drop).ok_or(ValueError::Malformed),
        FlagKind::Int => parse_int(value).map(drop).ok_or(ValueError::Malformed),
        FlagKind::Duration => parse_duration_ns(value).map(drop).ok_or(ValueError::Malformed),
        FlagKind::Enum(allowed) if allowed.contains(&value) => Ok(()),
        FlagKind::Enum(allowed) => Err(ValueError::NotAllowed(allowed)),
        FlagKind::Urls => split_urls(value).iter().try_for_each(|url| Ok(url::validate(url)?)),
        FlagKind::Origins => split_urls(value)
            .iter()
            .filter(|url| *url != "*")
            .try_for_each(|origin| check_origin(origin)),
    }
}

/// Unlike other URLs, an origin may lack its port: browsers leave out the default one.
fn check_origin(origin: &str) -> Result<(), ValueError> {
    let with_port = format!("{origin}:80");
    Ok(url::validate(origin).or_else(|error| url::validate(&with_port).map_err(|_| error))?)
}

/// Whether two valid values mean the same, as `1GiB` and `1073741824` do.
pub(in crate::config) fn is_same(flag: &Flag, a: &str, b: &str) -> bool {
    match flag.kind {
        FlagKind::Bool => parse_boolean(a).ok() == parse_boolean(b).ok(),
        FlagKind::Uint => parse_uint(a) == parse_uint(b),
        FlagKind::Int => parse_int(a) == parse_int(b),
        FlagKind::Duration => parse_duration_ns(a) == parse_duration_ns(b),
        FlagKind::Urls | FlagKind::Origins => split_urls(a) == split_urls(b),
        _ if flag.name == "memory-budget" => {
            memory_budget::parse(a).ok() == memory_budget::parse(b).ok()
        }
        _ => a == b,
    }
}

/// Splits a list of URLs, and sorts it, because its order has no meaning.
pub(in crate::config) fn split_urls(text: &str) -> Vec<String> {
    let parts = text.split(',').map(str::trim).filter(|url| !url.is_empty());
    let mut urls: Vec<String> = parts.map(str::to_owned).collect();
    urls.sort();
    urls.dedup();
    urls
}
