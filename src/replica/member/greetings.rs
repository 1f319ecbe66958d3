//! How a client knows its group. Any of its addresses may have gone to another group's member.

use std::collections::BTreeSet;

/// What the member at an address has said about itself.
#[derive(Clone, Debug)]
pub struct Greeting {
    /// The address that was dialled.
    pub address: String,
    pub group: u64,
    /// The addresses of the group's members.
    pub members: Vec<String>,
    /// The addresses that the member was configured with. They include members that are yet to
    /// join.
    pub peers: Vec<String>,
    pub has_leader: bool,
}

/// The ID of a new group. Its upper half comes from the name, if the group has one.
pub fn group_id(name: Option<&str>, random: u64) -> u64 {
    name.map_or(random, |name| u64::from(crc32c::crc32c(name.as_bytes())) << 32 | random >> 32)
}

/// Whether the group with this ID was created with this name.
pub fn has_name(group: u64, name: &str) -> bool {
    group >> 32 == group_id(Some(name), 0) >> 32
}

/// The group that is meant, whatever the other addresses will say. Only members with a leader
/// count, because a survivor of a lost group lists the same addresses as the group that has
/// replaced it.
pub fn find_serving_group(given: &[String], greetings: &[Greeting]) -> Option<u64> {
    let serving: Vec<Greeting> = greetings.iter().filter(|own| own.has_leader).cloned().collect();

    find_majority(given, &serving)
}

/// The group that is meant once all other addresses have failed. `None` if that cannot be told.
/// With `is_named`, all greetings come from groups with the client's name.
pub fn find_last_group(given: &[String], greetings: &[Greeting], is_named: bool) -> Option<u64> {
    let is_sole = |group: &u64| greetings.iter().all(|greeting| greeting.group == *group);

    find_majority(given, greetings)
        .filter(is_sole)
        .or_else(|| find_sole_group(given, greetings, is_named))
}

fn find_majority(given: &[String], greetings: &[Greeting]) -> Option<u64> {
    let mut groups = greetings.iter().map(|greeting| greeting.group);

    groups.find(|group| 2 * count_addresses(given, greetings, *group) > given.len())
}

fn find_sole_group(given: &[String], greetings: &[Greeting], is_named: bool) -> Option<u64> {
    let groups: BTreeSet<u64> = greetings.iter().map(|greeting| greeting.group).collect();
    let first = greetings.first().filter(|_| groups.len() == 1)?;

    let has_half = 2 * count_addresses(given, greetings, first.group) >= given.len();

    // Without a list, a member cannot tell which addresses its group is going to have.
    let may_be_growing = first.peers.is_empty()
        && (has_half || first.members.iter().all(|member| given.contains(member)));

    (is_named || may_be_growing).then_some(first.group)
}

/// The given addresses at which the group has responded, or that it lists and no other has taken.
fn count_addresses(given: &[String], greetings: &[Greeting], group: u64) -> usize {
    let own = || greetings.iter().filter(|greeting| greeting.group == group);

    let belongs =
        |address: &&String| match greetings.iter().find(|greeting| greeting.address == **address) {
            Some(greeting) => greeting.group == group,
            None => own().any(|own| own.members.contains(address) || own.peers.contains(address)),
        };
    given.iter().filter(belongs).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A group without a leader.
    const LOST: u64 = 9;

    fn addresses(letters: &str) -> Vec<String> {
        letters.chars().map(String::from).collect()
    }

    /// The members of a greeting are followed by a slash and its peers, if it has any.
    fn choose(given: &str, greetings: &[(&str, u64, &str)]) -> Option<u64> {
        let greeting = |&(address, group, lists): &(&str, u64, &str)| {
            let (members, peers) = lists.split_once('/').unwrap_or((lists, ""));
            let (members, peers) = (addresses(members), addresses(peers));

            Greeting {
                address: address.to_owned(),
                group,
                members,
                peers,
                has_leader: group != LOST,
            }
        };
        let greetings: Vec<Greeting> = greetings.iter().map(greeting).collect();
        let given = addresses(given);

        find_serving_group(&given, &greetings)
            .or_else(|| find_last_group(&given, &greetings, false))
    }

    #[test]
    fn stranger_at_one_address_is_not_chosen() {
        assert_eq!(choose("abc", &[("a", 2, "ax"), ("b", 1, "abc")]), Some(1));
        assert_eq!(choose("abc", &[("a", 2, "ax")]), None);
        assert_eq!(choose("ab", &[("a", 2, "a"), ("b", 1, "ab")]), None);

        for given in ["ab", "abc"] {
            assert_eq!(choose(given, &[("a", 2, "a/a")]), None);
        }
        assert_eq!(choose("abc", &[("a", 2, "x/x")]), None);
        assert_eq!(choose("ab", &[("a", 2, "xyz/xyz")]), None);
    }

    #[test]
    fn group_that_grows_or_has_other_names_is_chosen() {
        assert_eq!(choose("abc", &[("a", 1, "a")]), Some(1));
        assert_eq!(choose("abc", &[("a", 1, "a/abc")]), Some(1));
        assert_eq!(choose("abc", &[("b", 1, "bxy/abc")]), Some(1));
        assert_eq!(choose("ab", &[("a", 1, "xyz/xyz"), ("b", 1, "xyz/xyz")]), Some(1));
        assert_eq!(choose("a", &[("a", 1, "axy")]), Some(1));
    }

    #[test]
    fn survivor_of_a_lost_group_is_chosen_only_if_there_is_no_other() {
        assert_eq!(choose("ac", &[("c", LOST, "abc/abc"), ("a", 1, "a/abc")]), Some(1));
        assert_eq!(choose("ac", &[("c", LOST, "abc/abc")]), Some(LOST));
    }

    #[test]
    fn groups_of_one_name_have_different_ids() {
        let ids = [1 << 40, 2 << 40].map(|random| group_id(Some("bank"), random));

        assert_ne!(ids[0], ids[1]);
        assert!(ids.iter().all(|id| has_name(*id, "bank") && !has_name(*id, "shop")));
    }
}
