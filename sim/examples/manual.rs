//! The test that docs/developing/testing-applications.md shows, around a worker that does nothing.
//! `jobs.rs` has a real one.

fn main() {}

#[cfg(all(madsim, test))]
#[rustfmt::skip]
mod tests {
    use std::time::Duration;

    use norn_proto::etcdserverpb::kv_client::KvClient;

    async fn work(_: KvClient<norn_sim::application::Channel>) {}

    #[cfg(madsim)]
    #[test]
    fn the_job_has_one_worker_at_a_time() {
        norn_sim::application::run_seeds(0..100, 3, async |cluster| {
            let kv = KvClient::new(cluster.channel(0)); // the client that tonic generates
            norn_sim::application::spawn(work(kv));
            cluster.inject_faults(Duration::from_secs(30)).await; // partitions, crashes and pauses
        });
    }
}
