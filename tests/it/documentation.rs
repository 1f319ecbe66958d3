//! The commands and programs of the manual.

pub mod deprecated_api;
pub mod first_steps;
pub mod guarantees;
pub mod help_examples;
pub mod manual;
pub mod pages;
pub mod playground;
pub mod production_clients;
