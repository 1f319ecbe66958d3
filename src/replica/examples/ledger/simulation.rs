//! The same service on simulated disks and a simulated network, compared with a model: one
//! `Accounts` that executes each request once, and never crashes. A seed determines the whole run.

use std::collections::BTreeMap;

use norn_replica::{Error, Index, Message, NodeId, Options};
use norn_storage::MemDisk;

use crate::Result;
use crate::accounts::Accounts;
use crate::service::{INITIAL_VOTERS, Request, Service, describe};

const MACHINES: u64 = 5;
/// A step is a tick on every machine. After the faults, every request must get its response.
const FAULT_STEPS: u64 = 600;
const RECOVERY_STEPS: u64 = 400;
const CLIENTS: usize = 4;

#[derive(Default)]
struct Simulation {
    rng: u64,
    machines: Vec<(Service<u64>, MemDisk)>,
    network: Vec<Message>,
    /// The machines on one side of a partition, as bits.
    partition: u64,
    /// Requests without a response, with the length of `history` when each was first sent.
    calls: BTreeMap<u64, (Request, usize)>,
    /// The model after each command, with that command's index, and its responses by ID.
    history: Vec<(Index, Accounts)>,
    expected: BTreeMap<u64, String>,
    responses: usize,
}

/// Returns the number of responses that were checked.
pub fn run(seed: u64) -> Result<usize> {
    let mut sim = Simulation { rng: seed, history: vec![Default::default()], ..Default::default() };
    for machine in 0..MACHINES as usize {
        let started = sim.start(machine, MemDisk::new())?;
        sim.machines.push(started);
    }
    for step in 0..FAULT_STEPS + RECOVERY_STEPS {
        if step >= FAULT_STEPS {
            sim.partition = 0;
        } else {
            sim.inject_faults()?;
        }
        if step < FAULT_STEPS && sim.calls.len() < CLIENTS {
            let text = Accounts::draw_request(|bound| sim.below(bound));
            sim.calls.insert(step, (Request { id: step, text }, sim.history.len()));
        }
        sim.step().map_err(|error| format!("step {step}: {error}"))?;
    }
    let unanswered = sim.calls.pop_first().map(|(_, (request, _))| request);
    unanswered.map_or(Ok(sim.responses), |it| Err(format!("no response to {it:?}").into()))
}

impl Simulation {
    fn below(&mut self, bound: u64) -> u64 {
        norn_words::splitmix64(&mut self.rng) % bound
    }

    fn start(&mut self, machine: usize, mut disk: MemDisk) -> Result<(Service<u64>, MemDisk)> {
        let id = NodeId(machine as u64 + 1);
        let seed = self.below(u64::MAX);
        // A power loss: the disk keeps what was synced, and arbitrary parts of the rest.
        disk.crash(seed);
        let mut options = Options::new(id, INITIAL_VOTERS.to_vec(), seed);
        // Tiny sizes make snapshots and new segments frequent.
        options.snapshot_entries = 8;
        options.wal.segment_bytes = 4096;
        Ok((Service::open(&mut disk, &options)?, disk))
    }

    fn restart(&mut self, machine: usize) -> Result<()> {
        self.machines[machine] = self.start(machine, self.machines[machine].1.clone())?;
        Ok(())
    }

    fn inject_faults(&mut self) -> Result<()> {
        let machine = self.below(MACHINES) as usize;
        let number = self.below(MACHINES) + 1;
        match self.below(100) {
            0..2 => self.restart(machine)?,
            2 if number == 1 => (0..MACHINES as usize).try_for_each(|it| self.restart(it))?,
            // The machine crashes later, in the middle of a write.
            3..5 => self.machines[machine].1.freeze_at_sync(number),
            5..7 => self.partition = self.below(1 << MACHINES),
            7..9 => self.partition = 0,
            9..12 => {
                let replica = &mut self.machines[machine].0.replica;
                let is_short = replica.raft().conf_state().voters.len() < 4;
                let _ = replica.set_voter(NodeId(number), is_short);
            }
            // A lost message, and a duplicated one.
            12..40 => drop(self.network.pop()),
            40..50 => self.network.extend(self.network.first().cloned()),
            _ => {}
        }
        Ok(())
    }

    fn step(&mut self) -> Result<()> {
        // An impatient client sends its request again, to any machine.
        for (request, _) in self.calls.clone().into_values() {
            let machine = self.below(3 * MACHINES) as usize;
            if let Some((service, _)) = self.machines.get_mut(machine) {
                service.request(request.clone(), request.id);
            }
        }
        for message in std::mem::take(&mut self.network) {
            let from = message.from.0 - 1;
            let to = message.to.0 - 1;
            if self.below(4) == 0 {
                self.network.push(message);
            } else if self.partition >> from & 1 == self.partition >> to & 1 {
                self.machines[to as usize].0.replica.step(message)?;
            }
        }
        for machine in 0..self.machines.len() {
            let (service, disk) = &mut self.machines[machine];
            service.replica.tick();
            match service.poll(disk) {
                Err(Error::Disk(_)) => self.restart(machine)?,
                output => {
                    let output = output?;
                    self.network.extend(output.messages);
                    output.applied.into_iter().try_for_each(|it| self.update_model(it))?;
                    self.check_state(machine)?;
                    output.responses.into_iter().try_for_each(|it| self.check_response(it))?;
                }
            }
        }
        Ok(())
    }

    fn update_model(&mut self, (index, request): (Index, Request)) -> Result<()> {
        let (last, mut model) = self.history.last().expect("it begins with the empty one").clone();
        if index > last && !self.expected.contains_key(&request.id) {
            self.expected.insert(request.id, describe(model.execute(&request.text)));
            model.check().map_err(|error| format!("after `{}`, {error}", request.text))?;
            self.history.push((index, model));
        }
        Ok(())
    }

    fn check_state(&self, machine: usize) -> Result<()> {
        let replica = &self.machines[machine].0.replica;
        let applied = replica.raft().applied();
        let actual = &replica.state().accounts;
        let (_, model) = self.history.iter().rfind(|it| it.0 <= applied).expect("one has index 0");
        let at = format!("member {} at index {applied}", machine + 1);
        if actual == model {
            Ok(())
        } else {
            Err(format!("{at} has\n{actual:?}, but the model has\n{model:?}").into())
        }
    }

    /// A read must see a state that was the newest at some time during the call.
    fn check_response(&mut self, (id, response): (u64, String)) -> Result<()> {
        let Some((request, sent_at)) = self.calls.remove(&id) else { return Ok(()) };
        let reads = self.history[sent_at - 1..].iter().filter_map(|it| it.1.query(&request.text));
        let allowed: Vec<_> = reads.chain(self.expected.get(&id).cloned()).collect();
        self.responses += 1;
        let wrong =
            || format!("`{}` got {response:?}, not one of {allowed:?}", request.text).into();
        allowed.contains(&response).then_some(()).ok_or_else(wrong)
    }
}
