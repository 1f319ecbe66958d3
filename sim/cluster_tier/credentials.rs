//! The credentials of every simulated client when authentication is enabled.

pub(super) use crate::checkers::model::users::ROOT;
pub(super) use crate::driver::calls::ROOT_PASSWORD as PASSWORD;
