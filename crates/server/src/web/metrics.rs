//! `/metrics` for Prometheus, and the probes `/livez` and `/readyz`. None of them needs a login.

use ochre_console::http::{Request, Response};
use ochre_engine::engine::Engine;
use ochre_engine::report;
use ochre_observe::metrics::Format;

use super::{Answer, Peer, Site};

/// A server or a sentinel, as a monitoring system sees it.
pub(crate) trait Monitored: Send + 'static {
    /// The text of a scrape.
    fn scrape(&self, format: Format) -> String;
    /// Fails with the reason if the process should be restarted.
    fn liveness(&self) -> Result<(), String>;
    /// Fails with the reason if the process should get no clients.
    fn readiness(&self) -> Result<(), String>;
}

impl Monitored for &'static Engine {
    fn scrape(&self, format: Format) -> String {
        report::scrape(self, format)
    }

    fn liveness(&self) -> Result<(), String> {
        report::liveness(self)
    }

    fn readiness(&self) -> Result<(), String> {
        report::readiness(self)
    }
}

/// The site of `metrics-port`.
#[derive(Debug)]
pub(crate) struct Metrics<M>(pub(crate) M);

impl<M: Monitored> Site for Metrics<M> {
    const NAME: &'static str = "metrics";
    const PATH: &'static str = "/metrics";
    const BODY_MAX: usize = 0;

    fn answer(&mut self, request: &Request<'_>, _: &Peer) -> Answer {
        let probe = |result: Result<(), String>| match result {
            Ok(()) => Response::text(200, "ok"),
            Err(why) => Response::text(503, &why),
        };
        let response = match request.path {
            _ if !matches!(request.method, "GET" | "HEAD") => {
                Response::text(405, "Only GET is allowed.")
            }
            "/livez" => probe(self.0.liveness()),
            "/readyz" => probe(self.0.readiness()),
            "/metrics" => {
                let is_open = request
                    .header("accept")
                    .is_some_and(|it| it.contains("application/openmetrics-text"));
                let format = if is_open { Format::OpenMetrics } else { Format::Prometheus };
                Response::new(200, format.content_type(), self.0.scrape(format).into_bytes())
            }
            _ => Response::text(404, "This port has /metrics, /livez and /readyz."),
        };
        Answer::Whole(response.for_method(request.method))
    }
}
