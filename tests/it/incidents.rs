//! Incidents in a cluster with the production configuration, under writes. The tests do what the
//! members and the manual tell an operator to do.

mod aftermath;
mod epochs;
mod host;
mod init;
mod lost_quorum;
mod operator;
mod poll;
mod recoveries;
mod remedies;
mod replacements;
mod runbooks;
mod site;
mod standby;
mod two_clusters;
mod unusable_files;
mod writer;
