//! Decides which requests are served: by the caller's rights, by address and origin, by rate, and by the
//! number of requests in flight.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::Request;

use crate::api::access::{Principal, RateLimit, Right, Slots};
use crate::api::error::ApiError;
use crate::api::neighbours::Neighbours;
use crate::api::origin::Origins;
use crate::api::routes::{Class, Found};
use crate::api::scope::AppState;
use crate::api::transport::admission::Admission;

/// How many requests of operators may run concurrently. They have their own limit, so that operators can
/// inspect and drain a node however many requests clients send. Requests that need no key have another limit
/// of the same size.
const OPERATORS_MAX: usize = 32;

pub(super) struct AdmissionControl {
    app: Arc<AppState>,
    origins: Origins,
    pub(super) neighbours: Neighbours,
    rate: Option<RateLimit>,
    in_flight: Slots,
    operators: Slots,
    without_key: Slots,
}

impl AdmissionControl {
    pub(super) fn new(app: Arc<AppState>, origins: Origins) -> AdmissionControl {
        AdmissionControl {
            origins,
            neighbours: Neighbours::new(&app.config),
            rate: app.limits.rate.map(|(per_second, burst)| RateLimit::new(per_second, burst)),
            in_flight: Slots::new(app.limits.in_flight),
            operators: Slots::new(OPERATORS_MAX),
            without_key: Slots::new(OPERATORS_MAX),
            app,
        }
    }

    /// Decides whether to serve a request, before any of its body is read. Also returns the caller, which is
    /// [`Principal::Nobody`] without a valid credential.
    pub(super) fn admit(
        &self,
        request: &Request,
        from: Option<IpAddr>,
        found: Found<'_>,
    ) -> (Principal, Result<Admission, ApiError>) {
        match self.authenticate(request, from, found.right()) {
            Ok(principal) => {
                let admission = self.admit_caller(request, found, &principal);
                (principal, admission)
            }
            Err(rejection) => (Principal::Nobody, Err(rejection)),
        }
    }

    fn admit_caller(
        &self,
        request: &Request,
        found: Found<'_>,
        principal: &Principal,
    ) -> Result<Admission, ApiError> {
        if let Some(right) = found.right().filter(|right| *right != Right::Public) {
            principal.check(right)?;
        }
        let class = found.class();
        self.check_rates(class, principal).inspect_err(|_| self.app.metrics.rate_limited_total.inc())?;
        self.take_slot(request, class, principal)
    }

    fn authenticate(
        &self,
        request: &Request,
        from: Option<IpAddr>,
        right: Option<Right>,
    ) -> Result<Principal, ApiError> {
        if right == Some(Right::Public) {
            return Ok(Principal::Nobody);
        }
        // A browser never adds a key or token automatically. So the origin matters only if none is required.
        if self.app.access.is_open() {
            self.neighbours.admit_client(request, from)?;
            return self.origins.admit(request).map(|()| Principal::Root);
        }
        let access = &self.app.access;
        let by_link = (right == Some(Right::File)).then(|| access.authenticate_link(request.uri())).flatten();
        by_link.unwrap_or_else(|| access.authenticate(request, right == Some(Right::Follow)))
    }

    fn check_rates(&self, class: Class, principal: &Principal) -> Result<(), ApiError> {
        principal.check_rate()?;
        let is_operators = matches!(class, Class::Health | Class::Monitoring | Class::Operator);
        let of_node = if is_operators { None } else { self.rate.as_ref() };
        of_node.map_or(Ok(()), |rate| rate.check("This node takes no more requests per second"))
    }

    fn take_slot(
        &self,
        request: &Request,
        class: Class,
        principal: &Principal,
    ) -> Result<Admission, ApiError> {
        let metrics = &self.app.metrics;
        let mut admission = Admission::counted_by(&metrics.http_inflight);
        let slots = match (class, principal) {
            (Class::Health | Class::Lasting, _) => return Ok(admission),
            (Class::LastingIf(lasts), _) if lasts(request) => return Ok(admission),
            (_, Principal::Nobody) => &self.without_key,
            (Class::Monitoring | Class::Operator, _) => &self.operators,
            (Class::Work | Class::LastingIf(_), _) => &self.in_flight,
        };
        let slot = slots.take(principal, || ApiError::Unavailable("too many concurrent requests".into()));
        admission.permit = Some(slot.inspect_err(|_| metrics.overloaded_total.inc())?);
        Ok(admission)
    }
}
