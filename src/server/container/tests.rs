//! The rules of `docs/reference/images.md`, on a file system in memory. The process tests and
//! `.ci/hosts` run the plans.

mod bitnami;
mod commands;
mod container;
mod data_dir;
mod jobs;
