//! Maps a request's path to what serves it.

use super::gateway::call_name;
use super::keys::is_watch;
use super::request::{Method, Request};
use super::response::{Response, Status};
use crate::raft::NodeId;

/// The body of a 404 response.
const PATHS: &str = "not found. Available paths:\n\
                     /          web UI\n\
                     /livez     liveness probe\n\
                     /readyz    readiness probe; details: /readyz?verbose\n\
                     /status    node status as JSON; of another member: /status/ID\n\
                     /load      who causes the cluster's load, as JSON\n\
                     /metrics   Prometheus metrics\n\
                     /user      current user and permissions\n\
                     /keys      list keys: /keys?prefix=P&after=KEY&limit=N\n\
                     /keys/KEY  the value of a key; PUT and DELETE change it, PATCH its TTL\n\
                     /du        memory by prefix, and the largest keys: /du?prefix=P&limit=N\n\
                     /watch     a stream of changes: /watch/KEY or /watch?prefix=P&from=REVISION\n\
                     For /keys, /keys/KEY and /du, db=N selects a database from 0 to 15.\n";
const METRICS_PATHS: &str =
    "not found. This port serves only /livez, /readyz, /health and /metrics\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Page,
    Ready {
        is_verbose: bool,
    },
    /// The status of this node, or of the member with this id.
    Status(Option<NodeId>),
    Load,
    Metrics,
    User,
    Keys,
    /// etcd's routes.
    Gateway,
    /// A CORS preflight request.
    Preflight,
}

impl Route {
    /// Whether the route needs no Basic authentication.
    pub fn is_public(self) -> bool {
        matches!(
            self,
            Self::Page | Self::Preflight | Self::Gateway | Self::Ready { is_verbose: false }
        )
    }

    /// The error is the whole response.
    pub fn of(
        request: &Request,
        has_gateway: bool,
        is_at_metrics_port: bool,
    ) -> Result<Self, Response> {
        let is_verbose = request.query.split('&').any(|word| word.starts_with("verbose"));
        // No Host check: a supervisor may use any name, and kills the process if the probe fails.
        let live = Err(Response::text(Status::Ok, "ok\n"));

        let route = match &*request.path {
            _ if request.method == Method::Options && !is_at_metrics_port => Self::Preflight,
            // etcd's probes can name one check, or exclude the one that needs a quorum.
            "/livez" | "/livez/serializable_read" | "/readyz/serializable_read" => return live,
            "/readyz" if request.has_parameter("exclude=linearizable_read") => return live,
            "/readyz" | "/readyz/linearizable_read" => Self::Ready { is_verbose },
            "/metrics" => Self::Metrics,
            "/version" | "/health" if has_gateway => Self::Gateway,
            _ if is_at_metrics_port => return Err(Response::text(Status::NotFound, METRICS_PATHS)),
            "/" => Self::Page,
            "/status" => Self::Status(None),
            path if let Some(Ok(id)) = path.strip_prefix("/status/").map(str::parse::<NodeId>) => {
                Self::Status(Some(id))
            }
            "/load" => Self::Load,
            "/user" => Self::User,
            "/keys" | "/du" => Self::Keys,
            path if path.starts_with("/keys/") || is_watch(path) => Self::Keys,
            path if call_name(path).is_some() && has_gateway => Self::Gateway,
            _ => return Err(Response::text(Status::NotFound, PATHS)),
        };
        Ok(route)
    }
}
