//! `/metrics` for Prometheus, and the probes `/livez`, `/readyz` and `/primaryz`. None of them needs a login.

use std::fmt::Display;

use ochre_console::http::{Request, Response};
use ochre_engine::engine::Engine;
use ochre_engine::report;
use ochre_observe::metrics::Format;

use super::{Answer, Peer, Site};

/// The site of `metrics-port`.
#[derive(Debug)]
pub(crate) struct Metrics(pub(crate) &'static Engine);

impl Site for Metrics {
    const NAME: &'static str = "metrics";
    const PATH: &'static str = "/metrics";
    const BODY_MAX: usize = 0;

    fn answer(&mut self, request: &Request<'_>, _: &Peer) -> Answer {
        let response = match request.path {
            _ if !matches!(request.method, "GET" | "HEAD") => {
                Response::text(405, "Only GET is allowed.")
            }
            "/livez" => probe(report::liveness(self.0)),
            "/readyz" => probe(report::readiness(self.0)),
            "/primaryz" => probe(report::primacy(self.0)),
            "/metrics" => {
                let is_open = request
                    .header("accept")
                    .is_some_and(|it| it.contains("application/openmetrics-text"));
                let format = if is_open { Format::OpenMetrics } else { Format::Prometheus };
                Response::new(
                    200,
                    format.content_type(),
                    report::scrape(self.0, format).into_bytes(),
                )
            }
            _ => Response::text(404, "This port has /metrics, /livez, /readyz and /primaryz."),
        };
        Answer::Whole(response.for_method(request.method))
    }
}

/// The response to a probe: 200, or 503 with the reason.
fn probe(health: Result<(), impl Display>) -> Response {
    match health {
        Ok(()) => Response::text(200, "ok"),
        Err(why) => Response::text(503, &why.to_string()),
    }
}
