//! Serves the connection of one client.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use norn_replica::member::{Change, REQUEST_BYTES_MAX, Refusal, Request, Response};
use rustls::pki_types::CertificateDer;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::timeout;

use super::{CLIENTS_MAX, Listener};
use crate::budget::{Account, Charge};
use crate::error::ConnectionError;
use crate::input::{Input, RemoteResponse, Responder, Ticket};
use crate::wire::frames::{self, Reader, Writer};
use crate::wire::{Connection, FRAME_BYTES_MAX, responses};

/// Requests of one connection without a response. Beyond them, it is not read.
const REQUESTS_MAX: usize = 1024;
/// Waits count apart from those, or they would keep out the writes that end them.
const WAITS_MAX: usize = 16_384;
/// The longest request, with room for what surrounds it.
const REQUEST_FRAME_BYTES_MAX: usize = REQUEST_BYTES_MAX + 4096;
/// The longest encoding of a request's number, with which its frame begins.
const NUMBER_BYTES_MAX: usize = 10;
/// A client that is turned away has this long to read why.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The same in a crowd, whose connections must not keep those of members waiting.
const HASTY_REFUSAL_TIMEOUT: Duration = Duration::from_millis(20);
/// The keep-alives within the silence after which a client leaves.
const KEEP_ALIVES_PER_SILENCE: u32 = 4;

/// What the two directions of a connection share.
struct Requests {
    slots: Arc<Semaphore>,
    wait_slots: Arc<Semaphore>,
    has_begun: Notify,
}

impl Requests {
    fn is_idle(&self) -> bool {
        self.slots.available_permits() == REQUESTS_MAX
            && self.wait_slots.available_permits() == WAITS_MAX
    }
}

impl Listener {
    pub(super) async fn serve_client(
        &self,
        connection: Connection,
        silence_max: Duration,
    ) -> Result<(), ConnectionError> {
        let Ok(_client) = self.clients.try_acquire() else {
            let lingering = self.lingering_clients.try_acquire();
            let time = if lingering.is_ok() { REFUSAL_TIMEOUT } else { HASTY_REFUSAL_TIMEOUT };

            return timeout(time, self.turn_away(connection)).await.unwrap_or(Ok(()));
        };

        let Connection { reader, writer, certificates } = connection;
        let requests = Requests {
            slots: Arc::new(Semaphore::new(REQUESTS_MAX)),
            wait_slots: Arc::new(Semaphore::new(WAITS_MAX)),
            has_begun: Notify::new(),
        };
        let (responses, queue) = mpsc::unbounded_channel();

        let Err(error) = tokio::select! {
            result = self.read_requests(reader, &certificates, &requests, responses) => result,
            result = self.write_responses(writer, &requests, queue, silence_max) => result,
        };
        Err(error)
    }

    /// Refuses every request, until the client has gone.
    async fn turn_away(&self, mut connection: Connection) -> Result<(), ConnectionError> {
        let remedy =
            if self.clients_max < CLIENTS_MAX { ". Raise its limit of open files" } else { "" };
        let refusal = Refusal::Overloaded(format!("{} clients{remedy}", self.clients_max));
        if self.is_news(&refusal) {
            tracing::warn!(%refusal, "turned a client away");
        }

        loop {
            let len = connection.reader.length(FRAME_BYTES_MAX).await?;
            let number = discard(&mut connection.reader, len).await?;

            connection.writer.send(responses::encode(number, refuse(refusal.clone()))).await?;
        }
    }

    async fn read_requests(
        &self,
        mut reader: Reader,
        certificates: &[CertificateDer<'_>],
        requests: &Requests,
        responses: mpsc::UnboundedSender<RemoteResponse>,
    ) -> Result<Infallible, ConnectionError> {
        let account = self.budget.open_account();

        loop {
            let len = reader.length(FRAME_BYTES_MAX).await?;
            let mut slot =
                requests.slots.clone().acquire_owned().await.expect("it is never closed");
            requests.has_begun.notify_one();

            let (number, mut admitted) = read_request(&mut reader, &account, len).await?;
            if let Ok((Request::Wait(..), _)) = admitted {
                match requests.wait_slots.clone().try_acquire_owned() {
                    Ok(wait_slot) => slot = wait_slot,
                    Err(_) => {
                        admitted =
                            Err(Refusal::Overloaded(format!("{WAITS_MAX} waits of one client")));
                    }
                }
            }

            let responder = |charge| {
                let ticket = Ticket { number, _slot: slot, charge };
                Responder::Remote { responses: responses.clone(), ticket }
            };

            match admitted {
                Ok((request, _)) if !self.is_permitted(certificates, &request) => {
                    responder(None).respond(refuse(Refusal::NotPermitted));
                }
                Ok((request, charge)) => {
                    self.pass_on(Input::Request(request, responder(Some(charge)))).await?;
                }
                Err(refusal) => responder(None).respond(refuse(refusal)),
            }
        }
    }

    /// A backup has the whole state, and also what no query shows.
    fn is_permitted(&self, certificates: &[CertificateDer], request: &Request) -> bool {
        let addresses = match request {
            Request::Change(Change::Join(peer)) => vec![peer.address.clone()],
            Request::Change(Change::Remove(_)) | Request::Snapshot | Request::ReadSnapshot(..) => {
                self.welcome().addresses
            }
            Request::Write(_) | Request::Query(_) | Request::Wait(..) => return true,
            Request::Members | Request::Status => return true,
        };

        addresses.iter().any(|address| self.may_be_member(certificates, address))
    }

    /// Also sends keep-alives while a request is read or waits, so that its client can tell a slow
    /// call from a silent member.
    async fn write_responses(
        &self,
        mut writer: Writer,
        requests: &Requests,
        mut queue: mpsc::UnboundedReceiver<RemoteResponse>,
        silence_max: Duration,
    ) -> Result<Infallible, ConnectionError> {
        loop {
            let mut batch = Vec::new();
            if requests.is_idle() {
                requests.has_begun.notified().await;
            }

            let received = queue.recv_many(&mut batch, REQUESTS_MAX);
            if timeout(silence_max / KEEP_ALIVES_PER_SILENCE, received).await.is_err() {
                let ticked_at = *self.ticked_at.lock().expect("no holder of this lock panics");
                if ticked_at.elapsed() < silence_max {
                    writer.send(responses::keep_alive()).await?;
                }
                continue;
            }

            // The responses count until all are written.
            let (tickets, bodies): (Vec<Ticket>, Vec<Response>) = batch.into_iter().unzip();
            let numbers = tickets.iter().map(|ticket| ticket.number).collect::<Vec<_>>();

            let encoded = numbers
                .into_iter()
                .zip(bodies)
                .map(|(number, body)| responses::encode(number, body));
            writer.send_all(encoded, |_| {}).await?;
        }
    }
}

/// The number of a request, and the request if there is room for it.
async fn read_request(
    reader: &mut Reader,
    account: &Arc<Account>,
    len: usize,
) -> Result<(u64, Result<(Request, Charge), Refusal>), ConnectionError> {
    let is_too_large = len > REQUEST_FRAME_BYTES_MAX;
    let charge = if is_too_large { Err(Refusal::RequestTooLarge) } else { account.charge(len) };

    match charge {
        Ok(charge) => {
            let ((number, request), _) = frames::decode(&reader.read(len, || {}).await?)?;
            Ok((number, Ok((request, charge))))
        }
        Err(refusal) => Ok((discard(reader, len).await?, Err(refusal))),
    }
}

/// Reads a request without keeping it, and returns its number.
async fn discard(reader: &mut Reader, len: usize) -> Result<u64, ConnectionError> {
    let head = reader.read(len.min(NUMBER_BYTES_MAX), || {}).await?;
    reader.skip(len - head.len()).await?;

    postcard::from_bytes(&head).map_err(|_| ConnectionError::BadFrame)
}

fn refuse(refusal: Refusal) -> Response {
    Response { position: 0, result: Err(refusal) }
}
