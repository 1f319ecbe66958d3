//! The WebAssembly exports that the playground page calls. They pass only numbers; the view is JSON
//! in the module's memory.

use std::cell::RefCell;

use norn_sim::playground::Playground;

thread_local! {
    static PLAYGROUND: RefCell<Option<Playground>> = const { RefCell::new(None) };
    static VIEW: RefCell<String> = const { RefCell::new(String::new()) };
}

/// The actions in the page's numbering, each with its number of member arguments.
const ACTIONS: [(&str, usize); 8] = [
    ("kill", 1),
    ("start", 1),
    ("pause", 1),
    ("resume", 1),
    ("fill", 1),
    ("clear", 1),
    ("cut", 2),
    ("reconnect", 2),
];

fn with_playground(act: impl FnOnce(&mut Playground)) {
    PLAYGROUND.with_borrow_mut(|playground| playground.as_mut().map(act));
}

#[allow(unsafe_code, reason = "a name that the page can call")]
#[unsafe(no_mangle)]
pub extern "C" fn begin(seed: u32, members: u32) {
    let playground = Playground::new(seed.into(), members.clamp(1, 7) as usize);
    PLAYGROUND.set(Some(playground));
}

#[allow(unsafe_code, reason = "a name that the page can call")]
#[unsafe(no_mangle)]
pub extern "C" fn run_until(ms: u32) {
    with_playground(|playground| playground.run_until_ms(ms.into()));
}

#[allow(unsafe_code, reason = "a name that the page can call")]
#[unsafe(no_mangle)]
pub extern "C" fn suffer(action: u32, one: u32, other: u32) {
    let Some((name, members)) = ACTIONS.get(action as usize) else { return };
    let text =
        if *members == 1 { format!("{name}-{one}") } else { format!("{name}-{one}-{other}") };
    if let Ok(action) = text.parse() {
        with_playground(|playground| playground.apply_action(action));
    }
}

/// Renders the view, and returns the address of its text.
#[allow(unsafe_code, reason = "a name that the page can call")]
#[unsafe(no_mangle)]
pub extern "C" fn view() -> *const u8 {
    with_playground(|playground| {
        VIEW.set(serde_json::to_string(&playground.view()).unwrap_or_default());
    });
    VIEW.with_borrow(|view| view.as_ptr())
}

#[allow(unsafe_code, reason = "a name that the page can call")]
#[unsafe(no_mangle)]
pub extern "C" fn view_bytes() -> usize {
    VIEW.with_borrow(String::len)
}
