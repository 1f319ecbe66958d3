//! The change from one version to the next, and the programs that do not fit the data.

use std::time::Duration;

use norn_replica::member::{Program, Saved, downcast};
use norn_replica::{Service, Upgrade};
use serde::{Deserialize, Serialize};

use crate::group::Group;

/// Each command adds the version, and each upgrade multiplies the sum by ten.
macro_rules! version {
    ($name:ident, $number:literal $(, $previous:ident)?) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name(u32);

        impl Service for $name {
            type Command = ();
            type Output = u32;
            type Query = ();
            type Answer = ();

            const VERSION: u32 = $number;

            fn apply(&mut self, (): (), _now: Duration) -> u32 {
                self.0 += $number;
                self.0
            }

            fn query(&self, (): ()) {}

            $(fn upgrade() -> Option<Upgrade<$name>> {
                Some(Upgrade::new(|old: $previous, _now| $name(10 * old.0)))
            })?
        }
    };
}

version!(First, 1);
version!(Second, 2, First);
version!(Third, 3, Second);
version!(SecondAlone, 2);

fn restart(group: &mut Group, at: usize, program: &Program) {
    group.restart(at, program);
    group.run(4);
}

#[test]
fn version_changes_once_all_have_it_and_then_never_goes_back() {
    let (old, new) = (Program::of::<First>(), Program::of::<Second>());
    let mut group = Group::of(&[old.clone(), old.clone(), old.clone()]);

    for (sum, (at, program)) in (1..).zip([(0, &new), (1, &new), (0, &old), (2, &new)]) {
        restart(&mut group, at, program);
        assert_eq!(group.write(at, ()), Ok(sum));
    }

    restart(&mut group, 0, &new);
    assert_eq!(group.write(1, ()), Ok(42));

    group.restart(1, &old);
    assert!(group.errors()[0].1.contains("changed to version 2"), "{:?}", group.errors());

    restart(&mut group, 1, &Program::of::<SecondAlone>());
    assert_eq!(group.write(1, ()), Ok(44));
}

#[test]
fn program_may_skip_a_release_if_it_contains_the_versions_between() {
    let mut group = Group::of(&[Program::of::<First>()]);
    assert_eq!(group.write(0, ()), Ok(1));

    group.restart(0, &Program::of::<SecondAlone>());
    assert!(group.errors()[0].1.contains("has version 1"), "{:?}", group.errors());

    let saved = Saved::from_directory(&Program::of::<Third>(), &group.machines[0].disk).unwrap();
    assert_eq!((saved.version(), downcast::<Third>(saved.into_newest()).0), (1, 100));

    restart(&mut group, 0, &Program::of::<Third>());
    assert_eq!(group.write(0, ()), Ok(103));
}
