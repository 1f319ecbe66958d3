//! Authorization: identifies the user of a call and checks permissions. Calls served locally are
//! checked before responding. Requests that go through the log are checked when they are applied.

use std::sync::Arc;

use norn_mvcc::{DeleteRequest, KeyRange, Op, PutRequest, TxnRequest};

use crate::Error;
use crate::auth::{Access, Caller, Credentials};
use crate::ids::LeaseId;
use crate::method::Method;
use crate::state::State;
use crate::turn::Turn;

impl State {
    /// The user of the current call. Empty while authentication is off. Using a simple token
    /// extends its lifetime.
    pub(crate) fn caller(&mut self, turn: &mut Turn) -> Result<Caller, Error> {
        if !self.auth.is_enabled() {
            return Ok(Caller::default());
        }

        let revision = self.auth.revision();
        let name = match &turn.credentials {
            Credentials::None => return Ok(Caller::default()),
            Credentials::Server => return Ok(Caller::root(revision)),
            Credentials::Name(name) => name.to_string(),
            Credentials::Jwt { revision: issued_at, .. } if *issued_at < revision => {
                return Err(Error::AuthOldRevision);
            }
            Credentials::Jwt { user, .. } => user.to_string(),
            Credentials::Token(token) => {
                let token = Arc::clone(token);
                self.auth
                    .token_user(&token, turn.now, turn.config.auth_token_ttl_ms)
                    .inspect_err(|_| turn.warn("invalid auth token", vec![]))?
            }
        };
        Ok(Caller { name, revision })
    }

    /// Checks what a method requires regardless of keys: the `root` role, or any authenticated
    /// user.
    pub(crate) fn check_method(&mut self, turn: &mut Turn, method: Method) -> Result<(), Error> {
        if !self.auth.is_enabled() {
            return Ok(());
        }

        match method {
            Method::Compact
            | Method::MemberAdd
            | Method::MemberRemove
            | Method::MemberUpdate
            | Method::MemberPromote
            | Method::Defragment
            | Method::Hash
            | Method::HashKv
            | Method::MoveLeader
            | Method::Downgrade
            | Method::Export => self.check_root(turn),
            Method::LeaseGrant
            | Method::LeaseRevoke
            | Method::LeaseKeepAlive
            | Method::LeaseTimeToLive
            | Method::LeaseLeases
            | Method::MemberList
            | Method::Alarm
            | Method::Status
            | Method::Identify => {
                let caller = self.caller(turn)?;
                if caller.name.is_empty() { Err(Error::UserEmpty) } else { Ok(()) }
            }
            // Methods that are checked per key, or have their own rules.
            Method::Range
            | Method::MayRead
            | Method::Put
            | Method::DeleteRange
            | Method::Txn
            | Method::Auth(_)
            | Method::Password
            | Method::Barrier => Ok(()),
        }
    }

    pub(crate) fn check_root(&mut self, turn: &mut Turn) -> Result<(), Error> {
        let caller = self.caller(turn)?;
        self.auth.check_root(&caller)
    }

    /// Checks that the current caller may read the range.
    pub(crate) fn check_range(&mut self, turn: &mut Turn, range: &KeyRange) -> Result<(), Error> {
        let caller = self.caller(turn)?;
        self.auth.check_keys(&caller, Access::Read, range)
    }

    /// Checks the caller's access to each key that is attached to a lease.
    pub(crate) fn check_lease(
        &mut self,
        caller: &Caller,
        access: Access,
        lease: LeaseId,
    ) -> Result<(), Error> {
        if !self.auth.is_enabled() || self.auth.is_root(caller) {
            return Ok(());
        }

        // As in etcd, a lease without keys needs no valid caller.
        match self.lessor.keys_of(lease.0).filter(|keys| !keys.is_empty()) {
            Some(keys) => self.auth.check_each_key(caller, access, keys),
            None => Ok(()),
        }
    }

    pub(crate) fn check_put(&mut self, caller: &Caller, put: &PutRequest) -> Result<(), Error> {
        if !self.auth.is_enabled() {
            return Ok(());
        }

        let key = KeyRange::Key(put.key.clone());
        self.auth.check_keys(caller, Access::Write, &key)?;

        // Only a user who may revoke a lease may attach keys to it. Revoking needs write access to
        // all keys of the lease, because it deletes them.
        self.check_lease(caller, Access::Write, LeaseId(put.lease))?;

        if put.prev_kv {
            self.auth.check_keys(caller, Access::Read, &key)?;
        }
        Ok(())
    }

    pub(crate) fn check_delete(
        &mut self,
        caller: &Caller,
        delete: &DeleteRequest,
    ) -> Result<(), Error> {
        self.auth.check_keys(caller, Access::Write, &delete.range)?;
        if delete.prev_kv {
            self.auth.check_keys(caller, Access::Read, &delete.range)?;
        }
        Ok(())
    }

    /// Checks all comparisons and operations of a transaction, in both branches.
    pub(crate) fn check_txn(&mut self, caller: &Caller, txn: &TxnRequest) -> Result<(), Error> {
        if !self.auth.is_enabled() {
            return Ok(());
        }

        for compare in &txn.compare {
            self.auth.check_keys(caller, Access::Read, &compare.range)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Range(range) => self.auth.check_keys(caller, Access::Read, &range.range)?,
                Op::Put(put) => self.check_put(caller, put)?,
                Op::Delete(delete) => self.check_delete(caller, delete)?,
                Op::Txn(nested) => self.check_txn(caller, nested)?,
                Op::Bad(_) => {}
            }
        }

        Ok(())
    }
}
