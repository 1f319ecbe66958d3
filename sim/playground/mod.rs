//! The playground: a cluster that a user watches and acts on. The same actions at the same times
//! give the same run.

mod view;

pub use self::view::{MemberState, MemberView, View};
use crate::core_tier::world::World;
use crate::run_plan::action::UserAction;
use crate::run_plan::options::{HarnessMutant, Options};

/// Applied data that a member may keep in memory. A member with a full disk accepts writes until
/// that memory is used up, which would take these clients days with the default limit.
const UNWRITTEN_BYTES_MAX: usize = 500;
/// Size of a WAL segment. On a full disk, the simulator checks the recovery of many copies of the
/// WAL, which would freeze the page for seconds with the default size.
const WAL_SEGMENT_BYTES: u64 = 64 << 10;
/// Weights of the clients' calls, in the order of [`Options::weights`]. Most calls are puts, so
/// that seconds without a successful write are never a matter of chance.
const CALL_WEIGHTS: [u64; 8] = [20, 4, 2, 2, 1, 3, 1, 1];
/// Most calls have at most this deadline, so that clients soon leave a member that cannot respond.
const DEADLINE_US: u64 = 1_500_000;

pub struct Playground {
    world: World,
    /// Per member: whether the user has killed it, and not started it since.
    is_killed: Vec<bool>,
    /// The number of calls that had begun before the user's last action.
    calls_before_action: usize,
}

/// The action names no member, or does not fit the state of its member or link.
#[derive(Debug, PartialEq, Eq)]
pub struct ImpossibleAction;

impl Playground {
    pub fn new(seed: u64, members: usize, bug: Option<HarnessMutant>) -> Playground {
        let mut options = Options::for_playground(seed, members);
        options.bug = bug;
        options.limits.unwritten_bytes = UNWRITTEN_BYTES_MAX;
        options.wal_segment_bytes = WAL_SEGMENT_BYTES;
        options.wal_spare_pieces = 1;
        options.stories = [1, 0, 0, 0, 0, 0, 0];
        options.weights = CALL_WEIGHTS;
        options.deadline_us = DEADLINE_US;

        // The first events precede an action at time 0, as at any other time.
        let mut world = World::new(options, false);
        world.run_until(0);
        Playground { world, is_killed: vec![false; members], calls_before_action: 0 }
    }

    /// Runs until this time, or until the end of the millisecond in which an invariant is violated.
    pub fn run_until_ms(&mut self, until_ms: u64) {
        // The world's clock reaches its target even after a violation. With longer steps, the time
        // at which a run stops would depend on the caller's steps.
        while self.now_ms() < until_ms && self.world.failure.is_none() {
            self.world.run_until(self.world.now + 1_000);
        }
    }

    pub fn now_ms(&self) -> u64 {
        self.world.now / 1_000
    }

    /// Carries out an action now.
    pub fn apply_action(&mut self, action: UserAction) -> Result<(), ImpossibleAction> {
        if !self.possible_actions().contains(&action) {
            return Err(ImpossibleAction);
        }

        match action {
            UserAction::Kill(member) => self.is_killed[member] = true,
            UserAction::Start(member) => self.is_killed[member] = false,
            _ => {}
        }
        self.calls_before_action = self.world.ops.len();
        self.world.apply_action(action);
        Ok(())
    }

    /// The actions that would change something now. The page offers exactly these.
    fn possible_actions(&self) -> Vec<UserAction> {
        let mut actions = Vec::new();
        if self.world.failure.is_some() {
            return actions;
        }

        for (index, member) in self.world.members.iter().enumerate() {
            match self.member_state(index) {
                MemberState::Down => actions.push(UserAction::Start(index)),
                MemberState::Starting => {}
                MemberState::Paused => {
                    actions.extend([UserAction::Kill(index), UserAction::Resume(index)]);
                }
                _ => actions.extend([UserAction::Kill(index), UserAction::Pause(index)]),
            }

            let is_full = member.disk.inner.is_limited();
            actions.push(if is_full { UserAction::Clear(index) } else { UserAction::Fill(index) });
        }

        for (one, other) in self.links() {
            let toggle =
                if self.world.is_cut(one, other) { UserAction::Mend } else { UserAction::Cut };
            actions.push(toggle(one, other));
        }
        actions
    }

    /// All pairs of members, each with the lower index first.
    fn links(&self) -> impl Iterator<Item = (usize, usize)> {
        let count = self.world.members.len();
        (0..count).flat_map(move |one| (one + 1..count).map(move |other| (one, other)))
    }
}
