package main

import (
	"context"
	"fmt"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func leases(s *suite) {
	lease, err := s.client.Grant(s.ctx, 600)
	must("grant", err)
	_, err = s.client.Put(s.ctx, "leased", "x", clientv3.WithLease(lease.ID))
	must("put", err)
	alive, err := s.client.KeepAliveOnce(s.ctx, lease.ID)
	must("keep alive once", err)
	equal("its time", alive.TTL, 600)
	left, err := s.client.TimeToLive(s.ctx, lease.ID, clientv3.WithAttachedKeys())
	must("time to live", err)
	equal("its keys", string(left.Keys[0]), "leased")
	list, err := s.client.Leases(s.ctx)
	must("leases", err)
	equal("leases", len(list.Leases), 1)
	revoked, err := s.client.Revoke(s.ctx, lease.ID)
	must("revoke", err)
	gone, err := s.client.Get(s.ctx, "leased")
	must("get", err)
	equal("the key is deleted with its lease", gone.Count, 0)
	equal("in one revision", gone.Header.Revision, revoked.Header.Revision)
	_, err = s.client.Revoke(s.ctx, lease.ID)
	equal("revoked twice", err, rpctypes.ErrLeaseNotFound)
	_, err = s.client.KeepAliveOnce(s.ctx, lease.ID)
	equal("keepalive after revocation", err, rpctypes.ErrLeaseNotFound)
	left, err = s.client.TimeToLive(s.ctx, lease.ID)
	must("time to live", err)
	equal("TTL after revocation", left.TTL, -1)

	short, err := s.client.Grant(s.ctx, 1)
	must("grant", err)
	put, err := s.client.Put(s.ctx, "brief", "x", clientv3.WithLease(short.ID))
	must("put", err)
	channel := s.client.Watch(s.ctx, "brief", clientv3.WithRev(put.Header.Revision+1))
	equal("the lease expires", next("expiry", channel, 1), []string{"DELETE brief="})
}

func (s *suite) session(client *clientv3.Client) *concurrency.Session {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10), concurrency.WithContext(s.ctx))
	must("a session", err)
	return session
}

func mutex(s *suite) {
	other := s.dial()
	defer other.Close()
	one, two := s.session(s.client), s.session(other)
	m1, m2 := concurrency.NewMutex(one, "mutex"), concurrency.NewMutex(two, "mutex")
	must("lock", m1.Lock(s.ctx))
	equal("held", m2.TryLock(s.ctx), concurrency.ErrLocked)
	owner, err := s.client.Txn(s.ctx).If(m1.IsOwner()).Then(clientv3.OpPut("guarded", "1")).Commit()
	must("a guarded write", err)
	check("by the owner", owner.Succeeded)
	locked := make(chan error, 1)
	go func() { locked <- m2.Lock(s.ctx) }()
	must("unlock", m1.Unlock(s.ctx))
	must("then the other's", <-locked)
	// Closing the session releases the lock.
	go func() { locked <- m1.Lock(s.ctx) }()
	must("closing a session", two.Close())
	must("then it is free", <-locked)
	must("unlock", m1.Unlock(s.ctx))
	must("closing a session", one.Close())

	// Many clients contend for the lock, and only one may hold it.
	var wg sync.WaitGroup
	inside, total := 0, 0
	for i := 0; i < 8; i++ {
		wg.Add(1)
		go func() {
			defer wg.Done()
			session := s.session(s.client)
			defer session.Close()
			m := concurrency.NewMutex(session, "counted")
			must("lock", m.Lock(s.ctx))
			inside++
			check("alone", inside == 1)
			total++
			inside--
			must("unlock", m.Unlock(s.ctx))
		}()
	}
	wg.Wait()
	equal("all had their turn", total, 8)
}

func election(s *suite) {
	one, two := s.session(s.client), s.session(s.client)
	e1, e2 := concurrency.NewElection(one, "election"), concurrency.NewElection(two, "election")
	_, err := e1.Leader(s.ctx)
	equal("nobody yet", err, concurrency.ErrElectionNoLeader)
	ctx, cancel := context.WithCancel(s.ctx)
	observed := concurrency.NewElection(one, "election").Observe(ctx)
	must("campaign", e1.Campaign(s.ctx, "one"))
	equal("observed", string((<-observed).Kvs[0].Value), "one")
	elected := make(chan error, 1)
	go func() { elected <- e2.Campaign(s.ctx, "two") }()
	must("proclaim", e1.Proclaim(s.ctx, "one again"))
	equal("observed", string((<-observed).Kvs[0].Value), "one again")
	leader, err := e2.Leader(s.ctx)
	must("leader", err)
	equal("the leader", string(leader.Kvs[0].Value), "one again")
	must("resign", e1.Resign(s.ctx))
	must("elected", <-elected)
	equal("observed", string((<-observed).Kvs[0].Value), "two")
	cancel()
	for range observed {
	}
	must("resign", e2.Resign(s.ctx))
	must("closing a session", one.Close())
	must("closing a session", two.Close())
}

func stm(s *suite) {
	const accounts, each, movers = 5, 100, 8
	account := func(i int) string { return fmt.Sprint("account/", i%accounts) }
	for i := 0; i < accounts; i++ {
		_, err := s.client.Put(s.ctx, account(i), fmt.Sprint(each))
		must("put", err)
	}
	var wg sync.WaitGroup
	for mover := 0; mover < movers; mover++ {
		wg.Add(1)
		go func() {
			defer wg.Done()
			for i := 0; i < 5; i++ {
				err := error(rpctypes.ErrFutureRev)
				// Later reads request the first read's revision from another member, which may be lagging.
				// etcd rejects these just as often, and the library leaves it to the caller to retry the
				// transaction.
				for err == rpctypes.ErrFutureRev {
					_, err = concurrency.NewSTM(s.client, func(t concurrency.STM) error {
						var from, to int
						fmt.Sscan(t.Get(account(mover+i)), &from)
						fmt.Sscan(t.Get(account(mover+i+1)), &to)
						t.Put(account(mover+i), fmt.Sprint(from-1))
						t.Put(account(mover+i+1), fmt.Sprint(to+1))
						return nil
					}, concurrency.WithAbortContext(s.ctx))
				}
				must("a transfer", err)
			}
		}()
	}
	wg.Wait()
	answer, err := s.client.Get(s.ctx, "account/", clientv3.WithPrefix())
	must("get", err)
	sum := 0
	for _, kv := range answer.Kvs {
		var value int
		fmt.Sscan(string(kv.Value), &value)
		sum += value
	}
	equal("nothing was lost", sum, accounts*each)
}
