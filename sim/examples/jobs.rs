//! An application with a bug that shows only under a partition, and the seed that finds it.
//!
//! Workers take turns at a job. The worker that takes it writes the key `job` with its lease, and
//! checks that it still has the job before each step. The bug: it checks with a serializable read,
//! which needs no quorum, so a partitioned member returns stale data.
//!
//! ```sh
//! RUSTFLAGS="--cfg madsim" cargo run --target-dir target/madsim -p norn-sim --example jobs               # prints a seed that shows it
//! RUSTFLAGS="--cfg madsim" cargo run --target-dir target/madsim -p norn-sim --example jobs -- --mended   # a linearizable read fixes it
//! RUSTFLAGS="--cfg madsim" cargo run --target-dir target/madsim -p norn-sim --example jobs -- --calm     # without partitions it passes
//! ```

#[cfg(not(madsim))]
fn main() {
    eprintln!("built without --cfg madsim, so there is nothing to run");
    std::process::exit(6);
}

#[cfg(madsim)]
fn main() {
    let has = |wanted: &str| std::env::args().any(|word| word == wanted);
    let day = jobs::Scenario { is_mended: has("--mended"), is_calm: has("--calm") };
    norn_sim::application::run_seeds(1..21, 3, async |cluster| day.run(cluster).await);
    println!("never two workers at one job");
}

#[cfg(madsim)]
mod jobs {
    use std::cell::RefCell;
    use std::rc::Rc;
    use std::time::Duration;

    use norn_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
    use norn_proto::etcdserverpb::kv_client::KvClient;
    use norn_proto::etcdserverpb::lease_client::LeaseClient;
    use norn_proto::etcdserverpb::request_op::Request;
    use norn_proto::etcdserverpb::{
        Compare, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    };
    use norn_sim::application::{Channel, Cluster, sleep, spawn, timeout};

    const WORKERS: usize = 3;
    /// Time to live of the lease on the job, in seconds. The job is free afterwards.
    const LEASE_TTL_S: i64 = 2;
    const RUN_DURATION: Duration = Duration::from_secs(20);
    const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
    /// Time from taking the job to the first work. Without faults, no member lags that much.
    const SETUP: Duration = Duration::from_millis(150);

    /// ID of the lease on the job. It differs each time, so that a worker recognises its own.
    type JobLease = i64;

    struct Worker {
        kv: KvClient<Channel>,
        leases: LeaseClient<Channel>,
        is_mended: bool,
    }

    impl Worker {
        /// Takes the job if it is free. `None`: another worker has it, or a call failed.
        async fn take_job(&mut self) -> Option<JobLease> {
            let wanted = LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
            let turn = self.leases.lease_grant(wanted).await.ok()?.into_inner().id;
            let is_free = Compare {
                result: CompareResult::Equal as i32,
                target: CompareTarget::Create as i32,
                key: "job".into(),
                target_union: Some(TargetUnion::CreateRevision(0)),
                ..Compare::default()
            };
            let put = PutRequest { key: "job".into(), lease: turn, ..PutRequest::default() };
            let take = TxnRequest {
                compare: vec![is_free],
                success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
                failure: vec![],
            };
            let taken = self.kv.txn(take).await.ok()?.into_inner().succeeded;
            taken.then_some(turn)
        }

        async fn has_job(&mut self, turn: JobLease) -> bool {
            let serializable = !self.is_mended;
            let read = RangeRequest { key: "job".into(), serializable, ..RangeRequest::default() };
            let response = self.kv.range(read).await;
            response
                .is_ok_and(|response| response.into_inner().kvs.iter().any(|kv| kv.lease == turn))
        }
    }

    pub(crate) struct Scenario {
        pub is_mended: bool,
        /// Whether the run is without faults.
        pub is_calm: bool,
    }

    impl Scenario {
        /// Lets some workers share a job.
        pub(crate) async fn run(&self, cluster: Cluster) {
            cluster.wait_for("a leader", async |cluster| cluster.leader()).await;
            // Turns that began, in order. Only the test knows them, not the application.
            let turns = Rc::new(RefCell::new(Vec::<JobLease>::new()));
            for number in 0..WORKERS {
                let channel = cluster.channel(number);
                let kv = KvClient::new(channel.clone());
                let leases = LeaseClient::new(channel);
                spawn(work(Worker { kv, leases, is_mended: self.is_mended }, Rc::clone(&turns)));
            }
            match self.is_calm {
                true => sleep(RUN_DURATION).await,
                false => cluster.inject_faults(RUN_DURATION).await,
            }
            assert!(turns.borrow().len() > 2, "the job changes hands");
        }
    }

    async fn work(mut worker: Worker, turns: Rc<RefCell<Vec<JobLease>>>) {
        loop {
            if let Ok(Some(turn)) = timeout(REQUEST_TIMEOUT, worker.take_job()).await {
                sleep(SETUP).await;
                turns.borrow_mut().push(turn);
                loop {
                    let newest = turns.borrow().last().copied();
                    if timeout(REQUEST_TIMEOUT, worker.has_job(turn)).await != Ok(true) {
                        break;
                    }
                    assert_eq!(newest, Some(turn), "two workers are at the same job");
                    sleep(Duration::from_millis(50)).await;
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}
