//! Conditions that some simulated run must reach: see [`sometimes!`](crate::sometimes).

/// Marks a rare state in which a guard matters. `norn-sim coverage` counts the seeds that reach it.
///
/// Line coverage shows that a check has run, but not that it ever had something to find. The
/// condition is evaluated only while a simulation records, so it must have no side effect. In
/// production the marker compiles to nothing.
///
/// ```
/// # let (stored, computed) = (1, 1);
/// norn_knobs::sometimes!("a record's checksum differs", stored != computed);
/// ```
#[macro_export]
macro_rules! sometimes {
    ($name:literal $(,)?) => {
        $crate::sometimes!($name, true)
    };
    ($name:literal, $condition:expr $(,)?) => {
        if $crate::conditions::is_recording() && $condition {
            $crate::conditions::record($name);
        }
    };
}

#[cfg(not(feature = "simulation"))]
pub use production::{is_recording, record};
#[cfg(feature = "simulation")]
pub use simulation::{collect, is_recording, record};

#[cfg(not(feature = "simulation"))]
mod production {
    #[doc(hidden)]
    #[inline]
    pub const fn is_recording() -> bool {
        false
    }

    #[doc(hidden)]
    #[inline]
    pub const fn record(_name: &'static str) {}
}

#[cfg(feature = "simulation")]
mod simulation {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeSet;

    thread_local! {
        static IS_RECORDING: Cell<bool> = const { Cell::new(false) };
        static REACHED: RefCell<BTreeSet<&'static str>> = const { RefCell::new(BTreeSet::new()) };
    }

    /// Runs a function, and returns the names of the conditions that it has reached on this thread.
    pub fn collect(run: impl FnOnce()) -> BTreeSet<&'static str> {
        IS_RECORDING.set(true);
        run();
        IS_RECORDING.set(false);

        REACHED.take()
    }

    #[doc(hidden)]
    #[inline]
    pub fn is_recording() -> bool {
        IS_RECORDING.get()
    }

    #[doc(hidden)]
    #[cold]
    pub fn record(name: &'static str) {
        REACHED.with_borrow_mut(|reached| reached.insert(name));
    }

    #[test]
    fn only_true_conditions_are_collected_and_only_while_recording() {
        let is_never_evaluated = || -> bool { unreachable!("nothing records") };
        crate::sometimes!("before", is_never_evaluated());

        let reached = collect(|| {
            for number in [1, 3] {
                crate::sometimes!("any");
                crate::sometimes!("large", number > 2);
                crate::sometimes!("even", number % 2 == 0);
            }
        });
        assert_eq!(reached, ["any", "large"].into());
    }
}
