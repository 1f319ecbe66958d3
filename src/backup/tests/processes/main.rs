//! `nornbackup` as its users see it: with real servers, directories and an S3 server, on loopback.

mod errors;
mod file_systems;
mod follow;
mod manual;
mod restore;
mod s3;
mod support;
mod undo;
mod versioning;
