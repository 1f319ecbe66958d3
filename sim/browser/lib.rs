//! The WebAssembly exports that the playground page calls. They pass only numbers; the view is JSON
//! in the module's memory.

#![allow(unsafe_code, reason = "the page calls these functions by their names")]

use std::cell::RefCell;

use norn_sim::HarnessMutant;
use norn_sim::playground::Playground;
use norn_sim::run_plan::action::UserAction;

thread_local! {
    static PLAYGROUND: RefCell<Option<Playground>> = const { RefCell::new(None) };
    static VIEW: RefCell<String> = const { RefCell::new(String::new()) };
}

fn with_playground<T>(act: impl FnOnce(&mut Playground) -> T) -> T {
    PLAYGROUND.with_borrow_mut(|playground| act(playground.as_mut().expect("`begin` comes first")))
}

#[unsafe(no_mangle)]
pub extern "C" fn begin(seed: u32, members: usize, forgets_disks: bool) {
    let bug = forgets_disks.then_some(HarnessMutant::DiskForgotten);
    PLAYGROUND.set(Some(Playground::new(seed.into(), members, bug)));
}

/// Returns the time that the run has reached, which is earlier if an invariant was violated.
#[unsafe(no_mangle)]
pub extern "C" fn run_until(ms: u32) -> u32 {
    with_playground(|playground| {
        playground.run_until_ms(ms.into());
        playground.now_ms() as u32
    })
}

/// Returns whether the action was possible. `kind` is an index of `ACTIONS` in `link.js`.
#[unsafe(no_mangle)]
pub extern "C" fn act(kind: u32, one: usize, other: usize) -> bool {
    let action = match kind {
        0 => UserAction::Kill(one),
        1 => UserAction::Start(one),
        2 => UserAction::Pause(one),
        3 => UserAction::Resume(one),
        4 => UserAction::Fill(one),
        5 => UserAction::Clear(one),
        6 => UserAction::Cut(one, other),
        7 => UserAction::Mend(one, other),
        _ => return false,
    };
    with_playground(|playground| playground.apply_action(action).is_ok())
}

/// Renders the view, and returns the address of its text.
#[unsafe(no_mangle)]
pub extern "C" fn view() -> *const u8 {
    let view = with_playground(|playground| playground.view());
    VIEW.set(serde_json::to_string(&view).expect("a view has no maps"));
    VIEW.with_borrow(|view| view.as_ptr())
}

#[unsafe(no_mangle)]
pub extern "C" fn view_bytes() -> usize {
    VIEW.with_borrow(String::len)
}
