//! A draft of a snapshot that must not replace the log.

use std::time::Duration;

use norn_replica::member::{Program, Refusal, Request};
use norn_replica::{Error, Service};
use norn_storage::{DiskRead as _, FileName};
use serde::{Deserialize, Serialize};

use crate::group::Group;

/// It comes back without its text, unless that is empty.
#[derive(Default, Serialize, Deserialize)]
struct Lossy {
    #[serde(deserialize_with = "forget")]
    text: String,
}

fn forget<'de, D: serde::Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    String::deserialize(from).map(|_| String::new())
}

impl Service for Lossy {
    type Command = String;
    type Output = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, text: String, _now: Duration) {
        self.text = text;
    }

    fn query(&self, (): ()) {}
}

fn group_with(text: &str) -> Group {
    let mut group = Group::of(&[Program::of::<Lossy>()]);

    group.write::<()>(0, text).unwrap();
    group
}

#[test]
fn draft_that_restores_another_state_is_refused_and_removed() {
    let mut group = group_with("kept");

    let refusal = group.request(0, Request::Snapshot).unwrap_err();
    assert!(matches!(&refusal, Refusal::Unsavable(cause) if cause.contains("another state")));
    assert_eq!(group.machines[0].disk.list(&FileName::new("snap")), Ok(Vec::new()));
}

#[test]
fn member_stops_if_its_disk_has_no_room_for_the_draft() {
    let mut group = group_with("");
    group.machines[0].disk.limit_bytes(Some(0));

    let _ = group.request(0, Request::Snapshot);
    let Err(Error::Disk(error)) = &group.machines[0].member else { panic!("it has not stopped") };
    assert!(error.to_string().starts_with("snap/next"), "{error}");
}
