//! Tells clusters apart that have one ID, because they were forced, or restored with one token.

use norn_proto::etcdserverpb as pb;

use super::observed::{Member, Observed, Sample};

type Listing = Observed<pb::MemberListResponse>;

/// Whether two members of clusters with one ID do not know each other. A member that lags behind is
/// still known to the others, and one that was removed still knows them.
pub(super) fn are_strangers(one: &Listing, other: &Listing) -> bool {
    let (Ok(one), Ok(other)) = (one, other) else { return false };
    let Some((own, theirs)) = one.header.zip(other.header) else { return false };

    let lacks =
        |listing: &pb::MemberListResponse, id| listing.members.iter().all(|member| member.id != id);
    own.cluster_id == theirs.cluster_id
        && lacks(one, theirs.member_id)
        && lacks(other, own.member_id)
}

/// If all samples of both endpoints name the same member, a revision that both have reached.
pub(super) fn revision_of_same_member(one: &Member, other: &Member) -> Option<i64> {
    let samples = [&one.first, &one.second, &other.first, &other.second];
    let headers: Vec<_> = samples.into_iter().map(Sample::header).collect::<Option<_>>()?;

    let ids = |header: &pb::ResponseHeader| (header.cluster_id, header.member_id);
    let is_same = headers.iter().all(|header| ids(header) == ids(&headers[0]));

    headers.iter().map(|header| header.revision).min().filter(|_| is_same)
}

/// Whether the second sample of `later` is behind the first one of `earlier`, which was complete by
/// then. One process never goes back.
pub(super) fn has_gone_back(later: &Member, earlier: &Member) -> bool {
    let revisions = later.second.header().zip(earlier.first.header());
    revisions.is_some_and(|(later, earlier)| later.revision < earlier.revision)
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::healthy;
    use super::*;

    #[test]
    fn members_are_strangers_only_if_neither_lists_the_other() {
        let listing = |own: u64, members: &[u64]| {
            let header = pb::ResponseHeader { cluster_id: 7, member_id: own, ..Default::default() };
            let members = members.iter().map(|id| pb::Member { id: *id, ..Default::default() });
            Ok(pb::MemberListResponse { header: Some(header), members: members.collect() })
        };

        assert!(are_strangers(&listing(1, &[1]), &listing(2, &[2])));
        assert!(!are_strangers(&listing(1, &[1]), &listing(2, &[1, 2])));
    }

    #[test]
    fn one_member_never_goes_back() {
        let members = healthy().members;
        let mut ahead = members[0].clone();
        ahead.first.status.as_mut().unwrap().header.as_mut().unwrap().revision = 9;

        assert_eq!(revision_of_same_member(&members[0], &ahead), Some(0));
        assert_eq!(revision_of_same_member(&members[0], &members[1]), None);
        assert!(has_gone_back(&members[0], &ahead) && !has_gone_back(&ahead, &members[0]));
    }
}
