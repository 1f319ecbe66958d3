//! Writes data sets into the store of a trial.

use norn_client::method;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;

use super::dataset::{Dataset, Stored, txn};
use super::outcome::{Outcome, expect_count};
use super::trial::{Trial, concurrently};

impl Dataset {
    /// Writes all keys.
    pub(crate) async fn write(&self, trial: &Trial) -> Outcome<Stored> {
        let count = trial.scaled(self.usual_count);
        let first_revision = trial.revision().await? + 1;

        let revisions = count.div_ceil(self.puts_per_revision);
        concurrently(revisions, async |number| {
            let first = number * self.puts_per_revision;
            let indexes = first..count.min(first + self.puts_per_revision);
            let puts = indexes.map(|index| Request::RequestPut(self.put(index)));
            trial.call(method::TXN, txn(puts)).await
        })
        .await?;

        let last_revision = trial.revision().await?;
        expect_count("revisions", (last_revision + 1 - first_revision) as usize, revisions)?;
        Ok(Stored { dataset: *self, count, first_revision, last_revision })
    }

    /// Writes all keys, unless an earlier row has done so.
    pub(crate) async fn ensure(&self, trial: &mut Trial) -> Outcome<Stored> {
        if let Some(stored) = trial.stored.get(self.prefix) {
            return Ok(*stored);
        }

        let stored = self.write(trial).await?;
        trial.stored.insert(self.prefix.to_owned(), stored);
        Ok(stored)
    }

    /// The number of its keys that are in the store now.
    pub(crate) async fn count_keys(&self, trial: &Trial) -> Outcome<usize> {
        let request = pb::RangeRequest { count_only: true, ..self.range() };
        Ok(trial.call(method::RANGE, request).await?.count as usize)
    }
}
