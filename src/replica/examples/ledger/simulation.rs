//! The same service on simulated disks and a simulated network, compared with a model. A seed
//! determines the whole run.

use std::collections::BTreeMap;

use norn_replica::{Error, Index, Message, NodeId, Options};
use norn_storage::{DiskError, MemDisk};

use crate::Result;
use crate::accounts::{Command, Query};
use crate::model::Model;
use crate::protocol::{Operation, Request, RequestId, Response};
use crate::service::{INITIAL_VOTERS, Service};

const MACHINES: usize = 5;
/// The number of calls that are in progress at once.
const CLIENTS: usize = 4;
/// The steps with faults and new calls. Each step is one tick on every machine.
const FAULT_STEPS: u64 = 600;
/// The steps without faults that follow. By their end, every call must have its response.
const RECOVERY_STEPS: u64 = 400;

/// Runs one seed. Returns the number of responses that were checked.
pub(crate) fn run(seed: u64) -> Result<usize> {
    let mut simulation = Simulation::new(seed)?;

    for step in 0..FAULT_STEPS + RECOVERY_STEPS {
        if step < FAULT_STEPS {
            simulation.inject_fault()?;
            simulation.start_call(step);
        } else {
            simulation.heal_partition();
        }
        simulation.step().map_err(|error| format!("step {step}: {error}"))?;
    }

    if let Some(call) = simulation.calls.values().next() {
        return Err(format!("no response to {:?}", call.request).into());
    }
    Ok(simulation.checked_responses)
}

/// The only source of randomness. Any other source would make a seed impossible to replay.
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        norn_words::splitmix64(&mut self.0)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// The position of a random machine.
    fn machine(&mut self) -> usize {
        self.below(MACHINES as u64) as usize
    }
}

/// Draws what a client asks for. With few accounts, the operations often affect each other.
fn random_operation(rng: &mut Rng) -> Operation {
    let account = random_account(rng);

    match rng.below(3) {
        0 => {
            let amount = rng.below(100);
            Operation::Command(Command::Deposit { account, amount })
        }
        1 => {
            let to = random_account(rng);
            let amount = rng.below(200);
            Operation::Command(Command::Transfer { from: account, to, amount })
        }
        _ => Operation::Query(Query::Balance { account }),
    }
}

fn random_account(rng: &mut Rng) -> String {
    let names = ["ann", "bob", "cy"];
    let position = rng.below(names.len() as u64) as usize;
    names[position].to_owned()
}

struct Machine {
    /// A simulated client is identified by the ID of its request.
    service: Service<RequestId>,
    disk: MemDisk,
}

impl Machine {
    fn start(id: NodeId, mut disk: MemDisk, seed: u64) -> Result<Machine> {
        // Tiny sizes make snapshots and new WAL segments frequent.
        let mut options = Options::new(id, INITIAL_VOTERS.to_vec(), seed);
        options.snapshot_entries = 8;
        options.wal.segment_bytes = 4096;

        let service = Service::open(&mut disk, &options)?;
        Ok(Machine { service, disk })
    }

    /// Whether an error is the result of an injected power loss. Any other error, such as a missing
    /// file, is a bug, which a restart would hide.
    fn has_lost_power(&self, error: &(dyn std::error::Error + 'static)) -> bool {
        let is_disk_stopped = matches!(error.downcast_ref(), Some(Error::Disk(DiskError::Latched)));
        is_disk_stopped && self.disk.is_frozen()
    }
}

fn member_at(position: usize) -> NodeId {
    NodeId(position as u64 + 1)
}

fn position_of(member: NodeId) -> usize {
    member.0 as usize - 1
}

/// A request that has no response yet.
struct Call {
    request: Request,
    /// The model's last index when the request was first sent.
    sent_at: Index,
}

struct Simulation {
    rng: Rng,
    machines: Vec<Machine>,
    /// The messages in flight.
    network: Vec<Message>,
    /// Each machine's side of the partition. Only machines on the same side reach each other.
    sides: [bool; MACHINES],
    calls: BTreeMap<RequestId, Call>,
    model: Model,
    checked_responses: usize,
}

impl Simulation {
    fn new(seed: u64) -> Result<Simulation> {
        let mut rng = Rng(seed);

        let mut machines = Vec::new();
        for position in 0..MACHINES {
            let machine = Machine::start(member_at(position), MemDisk::new(), rng.next())?;
            machines.push(machine);
        }

        Ok(Simulation {
            rng,
            machines,
            network: Vec::new(),
            sides: [false; MACHINES],
            calls: BTreeMap::new(),
            model: Model::new(),
            checked_responses: 0,
        })
    }

    // ---- faults ----

    /// Injects at most one fault. The width of each range is its chance in percent.
    fn inject_fault(&mut self) -> Result<()> {
        let position = self.rng.machine();

        match self.rng.below(100) {
            0..2 => self.crash_and_restart(position)?,
            // Rarely, all machines lose power at once, and only what was synced survives.
            2 if self.rng.one_in(5) => {
                for position in 0..MACHINES {
                    self.crash_and_restart(position)?;
                }
            }
            // The machine loses power at one of its next syncs, in the middle of a write.
            3..5 => {
                let nth_sync = 1 + self.rng.below(5);
                self.machines[position].disk.freeze_at_sync(nth_sync);
            }
            5..7 => {
                for side in &mut self.sides {
                    *side = self.rng.one_in(2);
                }
            }
            7..9 => self.heal_partition(),
            9..12 => self.change_membership(position),
            // A message is lost.
            12..40 => {
                self.network.pop();
            }
            // A message is duplicated.
            40..50 => {
                if let Some(message) = self.network.first() {
                    self.network.push(message.clone());
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Simulates a power loss. The disk keeps what was synced, and arbitrary parts of the rest.
    fn crash_and_restart(&mut self, position: usize) -> Result<()> {
        let mut disk = self.machines[position].disk.clone();
        disk.crash(self.rng.next());

        self.machines[position] = Machine::start(member_at(position), disk, self.rng.next())?;
        Ok(())
    }

    fn heal_partition(&mut self) {
        self.sides = [false; MACHINES];
    }

    /// Lets a machine propose to add or remove a random member. That keeps about four voters.
    fn change_membership(&mut self, position: usize) {
        let member = member_at(self.rng.machine());
        let replica = &mut self.machines[position].service.replica;
        let needs_voter = replica.raft().conf_state().voters.len() < 4;

        // It does not matter if the proposal is dropped.
        let _ = replica.set_voter(member, needs_voter);
    }

    // ---- one step ----

    fn start_call(&mut self, id: RequestId) {
        if self.calls.len() >= CLIENTS {
            return;
        }

        let request = Request { id, operation: random_operation(&mut self.rng) };
        let sent_at = self.model.last_index();
        self.calls.insert(id, Call { request, sent_at });
    }

    fn step(&mut self) -> Result<()> {
        self.send_requests();
        self.deliver_messages()?;

        for position in 0..MACHINES {
            self.run_machine(position)?;
        }
        Ok(())
    }

    /// Clients retry early and at any machine, so many commands reach the log more than once.
    fn send_requests(&mut self) {
        for call in self.calls.values() {
            if self.rng.one_in(3) {
                let machine = &mut self.machines[self.rng.machine()];
                machine.service.request(call.request.clone(), call.request.id);
            }
        }
    }

    fn deliver_messages(&mut self) -> Result<()> {
        for message in std::mem::take(&mut self.network) {
            // A delayed message stays in flight, so later messages can overtake it.
            if self.rng.one_in(4) {
                self.network.push(message);
                continue;
            }

            let from = position_of(message.from);
            let to = position_of(message.to);
            if self.sides[from] == self.sides[to] {
                self.machines[to].service.replica.step(message)?;
            }
        }
        Ok(())
    }

    fn run_machine(&mut self, position: usize) -> Result<()> {
        let machine = &mut self.machines[position];
        machine.service.replica.tick();

        let output = match machine.service.poll(&mut machine.disk) {
            Ok(output) => output,
            Err(error) if machine.has_lost_power(&*error) => {
                return self.crash_and_restart(position);
            }
            Err(error) => return Err(error),
        };
        self.network.extend(output.messages);

        for (index, proposal) in output.applied {
            self.model.apply(index, &proposal)?;
        }

        self.check_accounts(position)?;
        for (id, response) in output.responses {
            self.check_response(id, &response)?;
        }
        Ok(())
    }

    // ---- checks ----

    /// Checks that a member has the accounts that the model had at the same index.
    fn check_accounts(&self, position: usize) -> Result<()> {
        let replica = &self.machines[position].service.replica;
        let applied = replica.raft().applied();

        let actual = &replica.state().accounts;
        let expected = self.model.accounts_at(applied);
        if actual != expected {
            let member = member_at(position);
            let difference = format!("{actual:?}, but the model has\n{expected:?}");
            return Err(format!("member {member} at index {applied} has\n{difference}").into());
        }
        Ok(())
    }

    /// Ends a call, and checks that the model could have given its response.
    fn check_response(&mut self, id: RequestId, response: &Response) -> Result<()> {
        // Another attempt of the call may have got its response first.
        let Some(call) = self.calls.remove(&id) else { return Ok(()) };

        let allowed = self.model.allowed_responses(&call.request, call.sent_at);
        if !allowed.contains(response) {
            let operation = call.request.operation;
            return Err(format!("{operation:?} got {response:?}, not one of {allowed:?}").into());
        }

        self.checked_responses += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Injects a fault into the first machine's disk, and runs long enough for an election, which
    /// makes that machine write.
    fn run_with_disk_fault(inject: impl FnOnce(&MemDisk)) -> Result<()> {
        let mut simulation = Simulation::new(0)?;
        inject(&simulation.machines[0].disk);

        for _ in 0..100 {
            simulation.step()?;
        }
        Ok(())
    }

    #[test]
    fn only_a_power_loss_restarts_a_machine() {
        run_with_disk_fault(|disk| disk.freeze_at_sync(1)).unwrap();

        let error = run_with_disk_fault(|disk| disk.fail_op(1)).unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(Error::Disk(DiskError::Io { .. }))), "{error}");
    }
}
