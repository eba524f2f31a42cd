//! Decides which requests are served: by API key, by origin, by rate, and by how many are at work.

use std::sync::Arc;

use axum::extract::Request;
use tokio::sync::Semaphore;

use crate::api::access::{Keys, Principal, Right};
use crate::api::error::ApiError;
use crate::api::origin::Origins;
use crate::api::routes::{Class, Found};
use crate::api::transport::admission::Admission;
use crate::api::transport::limits::Limits;
use crate::api::transport::rate_limit::RateLimit;
use crate::config::{Config, Secret};
use crate::metrics::Metrics;

/// How many requests of operators may run at once. They have their own limit, so that operators can inspect
/// and drain a node however many requests clients send. Requests that need no key have another limit of the
/// same size.
const OPERATORS_MAX: usize = 32;

pub(super) struct AdmissionControl {
    keys: Keys,
    origins: Origins,
    rate: Option<RateLimit>,
    in_flight: Arc<Semaphore>,
    operators: Arc<Semaphore>,
    without_key: Arc<Semaphore>,
    metrics: Metrics,
}

impl AdmissionControl {
    pub(super) fn new(
        config: &Config,
        limits: &Limits,
        origins: Origins,
        metrics: Metrics,
    ) -> AdmissionControl {
        AdmissionControl {
            keys: Keys::new(config.api_keys.iter().map(Secret::expose)),
            origins,
            rate: limits.rate.map(|(per_second, burst)| RateLimit::new(per_second, burst)),
            in_flight: Arc::new(Semaphore::new(limits.in_flight)),
            operators: Arc::new(Semaphore::new(OPERATORS_MAX)),
            without_key: Arc::new(Semaphore::new(OPERATORS_MAX)),
            metrics,
        }
    }

    /// Decides whether to serve a request, before any of its body is read.
    pub(super) fn admit(
        &self,
        request: &Request,
        found: Found<'_>,
    ) -> Result<(Principal, Admission), ApiError> {
        let principal = self.authorize(request, found.right())?;
        let admission = self.take_place(request, found.class(), &principal)?;
        Ok((principal, admission))
    }

    fn authorize(&self, request: &Request, right: Option<Right>) -> Result<Principal, ApiError> {
        if right == Some(Right::Public) {
            return Ok(Principal::Nobody);
        }
        self.keys.authorize(request.headers())?;
        // A browser never adds a key by itself. So the origin must be checked only if no key is required.
        if !self.keys.are_wanted() {
            self.origins.admit(request)?;
        }
        Ok(Principal::Root)
    }

    fn take_place(
        &self,
        request: &Request,
        class: Class,
        principal: &Principal,
    ) -> Result<Admission, ApiError> {
        let mut admission = Admission::counted_by(&self.metrics.http_inflight);
        let is_operators = matches!(class, Class::Health | Class::Monitoring | Class::Operator);
        if let Some(rate) = self.rate.as_ref().filter(|_| !is_operators)
            && let Err(wait) = rate.admit()
        {
            let retry_after_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            self.metrics.rate_limited_total.inc();
            return Err(ApiError::RateLimited {
                message: "This node takes no more requests per second",
                retry_after_ms,
            });
        }
        let places = match (class, principal) {
            (Class::Health | Class::Lasting, _) => return Ok(admission),
            (Class::LastingIf(lasts), _) if lasts(request) => return Ok(admission),
            (_, Principal::Nobody) => &self.without_key,
            (Class::Monitoring | Class::Operator, _) => &self.operators,
            (Class::Work | Class::LastingIf(_), _) => &self.in_flight,
        };
        match places.clone().try_acquire_owned() {
            Ok(permit) => {
                admission.permit = Some(permit);
                Ok(admission)
            }
            Err(_) => {
                self.metrics.overloaded_total.inc();
                Err(ApiError::Unavailable("too many requests at once".into()))
            }
        }
    }
}
