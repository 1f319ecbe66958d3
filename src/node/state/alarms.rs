//! Alarms: a member raises one for the whole cluster, and it lasts until it is disarmed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use norn_raft::NodeId;
use norn_storage::revlog::Table;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::backend::Backend;
use crate::command::Command;
use crate::command::cost::txn_cost;
use crate::encoding::wire::{Header, Writer};

/// Number of alarm counters above which those at zero are dropped. Clients choose the member ids in
/// alarms, so their number is unbounded.
const ALARM_COUNTS_MAX: usize = 1_000;

/// An alarm: the member id and the `pb::AlarmType`.
pub(crate) type Alarm = (u64, i32);

/// The stored value of a NOSPACE alarm that full disks caused. etcd stores and reads no value.
const DISK_FULL: &[u8] = b"disk-full";

/// What Norn appends to the entry that raises an alarm. etcd ignores the field.
#[derive(Message)]
pub(crate) struct AlarmCause {
    #[prost(bool, tag = "20000")]
    pub(crate) is_disk_full: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Alarms {
    pub(crate) raised: BTreeSet<Alarm>,
    /// Activations minus deactivations of each alarm since startup. As in etcd, raising an active
    /// alarm counts again.
    pub(crate) counts: BTreeMap<Alarm, i64>,
    /// Request id of the pending proposal to raise or disarm NOSPACE. The proposal may be lost.
    pub(crate) proposed: Option<u64>,
}

impl Alarms {
    pub(crate) fn new(raised: BTreeSet<Alarm>) -> Alarms {
        Alarms { raised, ..Alarms::default() }
    }

    /// Adds `change` to an alarm's counter. If there are too many, counters at zero are dropped.
    fn count(&mut self, alarm: Alarm, change: i64) {
        if self.counts.len() >= ALARM_COUNTS_MAX && !self.counts.contains_key(&alarm) {
            self.counts.retain(|_, count| *count != 0);
        }
        *self.counts.entry(alarm).or_default() += change;
    }

    /// The members that NOSPACE is raised for.
    pub(crate) fn out_of_space(&self) -> impl Iterator<Item = NodeId> {
        let raised = self.raised.iter().filter(|(_, kind)| *kind == pb::AlarmType::Nospace as i32);
        raised.map(|(member, _)| NodeId(*member))
    }

    /// A member for which only full disks have raised NOSPACE, not the quota or an operator.
    pub(crate) fn of_full_disks(&self, backend: &Backend) -> Option<NodeId> {
        let kind = pb::AlarmType::Nospace.into();
        self.out_of_space().find(|member| {
            let cause = backend.get(Table::Alarm, &alarm_key((member.0, kind)));
            cause.is_some_and(|cause| cause == DISK_FULL)
        })
    }

    pub(crate) fn has_no_space(&self) -> bool {
        self.raised.iter().any(|(_, kind)| *kind == i32::from(pb::AlarmType::Nospace))
    }

    /// Rejects a request that an active alarm forbids. This precedes all other checks.
    pub(crate) fn check(&self, command: &Command) -> Result<(), Error> {
        if self.raised.is_empty() {
            return Ok(());
        }

        let is_raised =
            |kind: pb::AlarmType| self.raised.iter().any(|(_, raised)| *raised == i32::from(kind));
        let is_write = matches!(
            command,
            Command::Put(_)
                | Command::DeleteRange(_)
                | Command::Txn(_)
                | Command::Compaction(_)
                | Command::LeaseGrant(_)
                | Command::LeaseRevoke(_)
        );
        if is_write && is_raised(pb::AlarmType::Corrupt) {
            return Err(Error::Corrupt);
        }

        if is_raised(pb::AlarmType::Nospace) {
            let grows = match command {
                Command::Put(_) | Command::LeaseGrant(_) => true,
                Command::Txn(txn) => txn_cost(txn) > 0,
                _ => false,
            };
            if grows {
                return Err(Error::NoSpace);
            }
        }

        Ok(())
    }

    /// Applies the alarm request of `entry`, and returns the encoded response with `header`.
    pub(crate) fn apply(
        &mut self,
        backend: &mut Backend,
        header: &Header,
        request: &pb::AlarmRequest,
        entry: &[u8],
    ) -> Bytes {
        use pb::alarm_request::AlarmAction;
        let none = i32::from(pb::AlarmType::None);
        let alarm = (request.member_id, request.alarm);
        let mut shown: Vec<Alarm> = Vec::new();

        match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                let wanted = |kind: i32| request.alarm == none || kind == request.alarm;
                shown.extend(self.raised.iter().filter(|(_, kind)| wanted(*kind)));
            }
            Ok(AlarmAction::Activate) if request.alarm != none => {
                if request.member_id == header.member_id {
                    self.proposed = None;
                }

                let is_new = self.raised.insert(alarm);
                self.count(alarm, 1);

                // The leader disarms an alarm by itself only if it is marked `DISK_FULL`. Any other
                // cause needs an operator, so it clears the mark, and a full disk does not mark an
                // existing alarm.
                let is_disk_full = AlarmCause::decode(entry).is_ok_and(|cause| cause.is_disk_full);
                if !is_disk_full {
                    backend.set(Table::Alarm, alarm_key(alarm), Bytes::new());
                } else if is_new {
                    backend.set(Table::Alarm, alarm_key(alarm), Bytes::from_static(DISK_FULL));
                }
                shown.push(alarm);
            }
            Ok(AlarmAction::Deactivate) if self.raised.remove(&alarm) => {
                backend.unset(Table::Alarm, alarm_key(alarm));
                self.count(alarm, -1);
                shown.push(alarm);
            }
            _ => {}
        }

        let mut writer = Writer::default();
        writer.header(header);
        for (member, kind) in shown {
            writer.nested(2, |writer| {
                writer.uint(1, member);
                writer.int(2, i64::from(kind));
            });
        }
        writer.finish()
    }
}

fn alarm_key(alarm: Alarm) -> Bytes {
    let (member_id, kind) = alarm;
    pb::AlarmMember { member_id, alarm: kind }.encode_to_vec().into()
}
