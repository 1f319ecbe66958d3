//! The commands and programs of the manual.

pub(crate) mod expected_output;
pub(crate) mod first_steps;
pub(crate) mod guarantees;
pub(crate) mod help_examples;
mod hosts;
pub(crate) mod manual;
pub(crate) mod pages;
mod procedures;
pub(crate) mod production_clients;
mod references;
mod replicated_service;
mod rust_blocks;
