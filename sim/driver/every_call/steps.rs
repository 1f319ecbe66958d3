//! The calls of the drill, in an order in which each must succeed.

use bytes::Bytes;
use norn_node::Error;
use norn_proto::authpb::{Permission, UserAddOptions};
use norn_proto::etcdserverpb as pb;
use pb::downgrade_request::DowngradeAction;
use pb::request_op::Request as TxnOp;
use prost::Message as _;

use super::{Abort, Drill, Step, violation};
use crate::checkers::invariants::versions::{OLDER, is_newest};
use crate::checkers::model::users::ROOT;
use crate::driver::Cluster;
use crate::driver::calls::{CallGenerator, Caller, ROOT_PASSWORD};
use crate::run_plan::options::TOKEN_TTL_S;
use crate::workload;
use crate::workload::rpc::Request;

/// No other client uses this key, this lease, or this name for a user or a role.
const KEY: Bytes = Bytes::from_static(b"every-call");
const LEASE: i64 = 777_000;
const NAME: &str = "every-call";
/// An ID that no member has.
const UNKNOWN_MEMBER: u64 = 777;
/// Long enough that the lease outlasts its calls, and short enough that it expires before the end
/// of the run if they are abandoned.
const LEASE_TTL_S: i64 = 15;
/// Time after which a token has expired, on the slowest clock.
const TOKEN_EXPIRY_US: u64 = TOKEN_TTL_S * 1_200_000;

impl<C: Cluster> Drill<'_, C> {
    pub(super) async fn use_keys(&mut self) -> Step {
        let put = |value: String| workload::put(&KEY, &value.into(), 0);
        let range = pb::RangeRequest { key: KEY, ..Default::default() };
        let now_us = self.cluster.now_us();

        self.call(Request::Put(put(format!("put-{now_us}")))).await?;
        let operations = vec![TxnOp::RequestPut(put(format!("txn-{now_us}")))];
        self.call(Request::Txn(workload::txn(vec![], operations, vec![]))).await?;
        self.call(Request::Range(range.clone())).await?;
        self.call(Request::RangeStream(range)).await?;
        self.call(Request::Watch(pb::WatchCreateRequest { key: KEY, ..Default::default() }))
            .await?;

        let deletion = pb::DeleteRangeRequest { key: KEY, prev_kv: true, ..Default::default() };
        self.call(Request::DeleteRange(deletion)).await?;

        // A member may have compacted this revision by itself meanwhile.
        let revision = self.cluster.with_model(|model| model.revision);
        let compaction = Request::Compact(pb::CompactionRequest { revision, physical: false });
        match self.try_call(self.node, &compaction, Caller::Root).await? {
            Ok(_) | Err(Error::Compacted) => self.leave_out(&["Compact"]),
            Err(error) => return Err(violation(self.node, &compaction, &format!("{error:?}"))),
        }
        Ok(())
    }

    pub(super) async fn use_leases(&mut self) -> Step {
        let id = LEASE + self.node as i64;
        self.call(Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: LEASE_TTL_S })).await?;
        self.call(Request::LeaseLeases(pb::LeaseLeasesRequest {})).await?;

        let node = self.leader_or_forwarder()?;
        let query = Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, keys: true });
        self.call_at(node, query, Caller::Root).await?;
        let renewal = Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id });
        self.call_at(node, renewal, Caller::Root).await?;

        self.call(Request::LeaseRevoke(pb::LeaseRevokeRequest { id })).await.map(drop)
    }

    pub(super) async fn use_maintenance(&mut self) -> Step {
        self.call(Request::Status(pb::StatusRequest {})).await?;
        self.call(Request::MemberList(pb::MemberListRequest { linearizable: true })).await?;
        self.call(Request::Alarm(pb::AlarmRequest::default())).await?;
        self.call(Request::Defragment(pb::DefragmentRequest {})).await?;
        self.call(Request::Hash(pb::HashRequest {})).await?;
        self.call(Request::HashKv(pb::HashKvRequest { revision: 0 })).await?;
        self.call(Request::Snapshot(pb::SnapshotRequest {})).await?;

        if self.is_downgraded() {
            self.leave_out(&["Downgrade"]);
            return Ok(());
        }

        let action = DowngradeAction::Validate.into();
        let version = format!("{}.{}.0", OLDER.0, OLDER.1);
        self.call(Request::Downgrade(pb::DowngradeRequest { action, version })).await.map(drop)
    }

    /// Creates a user with a role, and removes both again. No password is hashed, which is slow.
    pub(super) async fn manage_users(&mut self) -> Step {
        let name = || NAME.to_owned();
        let options = Some(UserAddOptions { no_password: true });
        let perm = Some(Permission { key: KEY, ..Default::default() });

        let requests = [
            Request::AuthStatus(pb::AuthStatusRequest {}),
            Request::UserAdd(pb::AuthUserAddRequest {
                name: name(),
                options,
                ..Default::default()
            }),
            Request::RoleAdd(pb::AuthRoleAddRequest { name: name() }),
            Request::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: name(), perm }),
            Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name(), role: name() }),
            Request::UserChangePassword(pb::AuthUserChangePasswordRequest {
                name: name(),
                hashed_password: "aGFzaA==".to_owned(),
                ..Default::default()
            }),
            Request::UserGet(pb::AuthUserGetRequest { name: name() }),
            Request::UserList(pb::AuthUserListRequest {}),
            Request::RoleGet(pb::AuthRoleGetRequest { role: name() }),
            Request::RoleList(pb::AuthRoleListRequest {}),
            Request::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name: name(), role: name() }),
            Request::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                role: name(),
                key: KEY,
                ..Default::default()
            }),
            Request::RoleDelete(pb::AuthRoleDeleteRequest { role: name() }),
            Request::UserDelete(pb::AuthUserDeleteRequest { name: name() }),
        ];
        for request in requests {
            self.call(request).await?;
        }
        Ok(())
    }

    /// Enables authentication, and checks that a token is accepted until it has expired.
    pub(super) async fn use_authentication(&mut self) -> Step {
        if !self.cluster.with_calls(CallGenerator::may_enable_authentication) {
            self.leave_out(&["AuthEnable", "AuthDisable", "Authenticate"]);
            return Ok(());
        }

        self.call(Request::AuthDisable(pb::AuthDisableRequest {})).await?;
        self.create_root().await?;
        self.race_with_enabling();
        self.call(Request::AuthEnable(pb::AuthEnableRequest {})).await?;
        self.cross_permissions().await?;

        let login = pb::AuthenticateRequest { name: ROOT.into(), password: ROOT_PASSWORD.into() };
        let response = self.call(Request::Authenticate(login)).await?;
        let token = pb::AuthenticateResponse::decode(response).expect("the model has decoded it");
        let caller = Caller::Token(token.token.into());

        // The model decides whether the token is still valid for this read.
        let read = Request::Range(pb::RangeRequest { key: KEY, ..Default::default() });
        let _ = self.try_call(self.node, &read, caller.clone()).await?;
        self.use_token_beyond_the_node(&caller).await?;

        self.cluster.run_for(TOKEN_EXPIRY_US).await;
        match self.try_call(self.node, &read, caller).await? {
            Err(Error::InvalidAuthToken) => Ok(()),
            other => Err(violation(self.node, &read, &format!("an expired token got {other:?}"))),
        }
    }

    /// Sends calls that arrive before authentication is enabled, and may be checked afterwards.
    fn race_with_enabling(&mut self) {
        for voter in self.cluster.members().into_iter().filter(|member| member.is_voter) {
            let read = pb::RangeRequest { key: KEY, ..Default::default() };
            let deletion = pb::DeleteRangeRequest { key: KEY, ..Default::default() };
            self.cluster.send(voter.node, Request::Range(read));
            self.cluster.send(voter.node, Request::DeleteRange(deletion));
        }
    }

    /// Makes the calls whose credentials or errors a server handles itself, before and after a
    /// change of roles has outdated a JWT. They change nothing, and the model decides their
    /// results.
    async fn use_token_beyond_the_node(&mut self, caller: &Caller) -> Step {
        let forwarder = self.leader_or_forwarder()?;
        let promotion = Request::MemberPromote(pb::MemberPromoteRequest { id: UNKNOWN_MEMBER });
        let _ = self.try_call(forwarder, &promotion, caller.clone()).await?;

        self.call(Request::RoleAdd(pb::AuthRoleAddRequest { name: NAME.to_owned() })).await?;
        self.call(Request::RoleDelete(pb::AuthRoleDeleteRequest { role: NAME.to_owned() })).await?;

        if !self.is_downgraded() {
            let action = DowngradeAction::Cancel.into();
            let cancellation = pb::DowngradeRequest { action, ..Default::default() };
            let _ =
                self.try_call(self.node, &Request::Downgrade(cancellation), caller.clone()).await?;
        }
        Ok(())
    }

    /// Replaces the user root, whatever the generated calls have left of it.
    async fn create_root(&mut self) -> Step {
        let root = || ROOT.to_owned();
        if self.cluster.with_model(|model| model.users.users.contains_key(ROOT)) {
            self.call(Request::UserDelete(pb::AuthUserDeleteRequest { name: root() })).await?;
        }

        let password = ROOT_PASSWORD.to_owned();
        let user = pb::AuthUserAddRequest { name: root(), password, ..Default::default() };
        self.call(Request::UserAdd(user)).await?;

        let grant = pb::AuthUserGrantRoleRequest { user: root(), role: root() };
        self.call(Request::UserGrantRole(grant)).await.map(drop)
    }

    /// Adds a learner, promotes it, and removes it again.
    pub(super) async fn change_membership(&mut self) -> Step {
        self.leave_out(&["MemberAdd", "MemberUpdate", "MemberPromote", "MemberRemove"]);

        // No member can join during a downgrade, and the cluster may have no room for a learner.
        let has_learner = self.cluster.members().iter().any(|member| !member.is_voter);
        if has_learner || self.is_downgraded() || self.cluster.options().is_heterogeneous {
            return Ok(());
        }
        let Some(machine) = self.cluster.spare_machine() else { return Ok(()) };

        let peer_ur_ls = vec![self.cluster.peer_url(machine)];
        let addition = pb::MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner: true };
        let response = self.call(Request::MemberAdd(addition)).await?;
        let added = pb::MemberAddResponse::decode(response).expect("the model has decoded it");
        let id = added.member.expect("the model has checked it").id;

        self.converge().await?;
        self.call(Request::MemberUpdate(pb::MemberUpdateRequest { id, peer_ur_ls })).await?;

        // A follower cannot forward a certificate, so with users the leader gets the promotion.
        let node = if self.cluster.with_model(|model| model.users.is_enabled) {
            self.cluster.leader().ok_or(Abort::Disturbed)?
        } else {
            self.leader_or_forwarder()?
        };
        let promotion = Request::MemberPromote(pb::MemberPromoteRequest { id });
        self.call_at(node, promotion, Caller::Root).await?;

        self.converge().await?;
        if self.cluster.permit_removal(id) {
            self.call(Request::MemberRemove(pb::MemberRemoveRequest { id })).await?;
        }
        Ok(())
    }

    pub(super) async fn take_leadership(&mut self, target_id: u64) -> Step {
        let leader = self.converge().await?;
        let transfer = Request::MoveLeader(pb::MoveLeaderRequest { target_id });
        self.call_at(leader, transfer, Caller::Root).await?;

        self.converge().await.map(drop)
    }

    /// The member for a call that only a leader serves. A server forwards it, but a node does not.
    fn leader_or_forwarder(&self) -> Step<usize> {
        if self.cluster.forwards_to_leader() {
            return Ok(self.node);
        }

        self.cluster.leader().ok_or(Abort::Disturbed)
    }

    fn is_downgraded(&self) -> bool {
        self.cluster.with_model(|model| {
            let tables = model.state(model.applied).tables;
            tables.downgrade.is_some() || !is_newest(tables.version.as_deref())
        })
    }
}
