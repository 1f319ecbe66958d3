//! The request of `nornctl init`, which permits empty members to bootstrap a cluster. Only a POST
//! gives the permission.
//!
//! | status | meaning |
//! |---|---|
//! | 202 | the permission is given. The body says what the member still waits for |
//! | 401 | the password is not root's |
//! | 409 | the member belongs to a cluster |
//! | 503 | no permission is given, but a later POST may give it |

use std::time::Duration;

use http::{Method, Request, Response};
use hyper::body::Incoming;
use serde::Deserialize;

use super::initial_auth;
use crate::config::MemberConfig;
use crate::connections::reply::{Body, PLAIN, page};
use crate::membership::auto::Applicant;
use crate::membership::protocol;
use crate::platform::runtime::sync::Semaphore;
use crate::platform::runtime::time;

/// The time for which a wrong password blocks all requests. A login is slowed down by bcrypt, and
/// this must not be a faster way to guess.
const WRONG_PASSWORD_DELAY: Duration = Duration::from_millis(250);

#[derive(Deserialize)]
struct InitRequest {
    #[serde(default)]
    password: String,
}

/// Serves the requests at one member.
pub(super) struct InitService<'a> {
    config: &'a MemberConfig,
    pub(super) applicant: &'a Applicant,
    password_checks: Semaphore,
}

impl<'a> InitService<'a> {
    pub(super) fn new(config: &'a MemberConfig, applicant: &'a Applicant) -> InitService<'a> {
        InitService { config, applicant, password_checks: Semaphore::new(1) }
    }

    pub(super) async fn respond(&self, request: Request<Incoming>) -> Response<Body> {
        if !self.applicant.is_empty() || request.method() != Method::POST {
            let status = if self.applicant.has_data.get() { 409 } else { 503 };
            return page(status, PLAIN, self.applicant.status.reason() + "\n");
        }

        let Ok(InitRequest { password }) = protocol::read(request).await else {
            return page(400, PLAIN, "the request is malformed\n");
        };
        let Ok(_permit) = self.password_checks.try_acquire() else {
            return page(503, PLAIN, "another request is being checked\n");
        };
        if let Err(error) = initial_auth::check_root_password(self.config, &password) {
            time::sleep(WRONG_PASSWORD_DELAY).await;
            return page(401, PLAIN, format!("{error}\n"));
        }

        self.applicant.request_init();
        page(202, PLAIN, self.applicant.status.reason() + "\n")
    }
}
