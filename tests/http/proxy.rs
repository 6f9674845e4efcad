//! The web page behind a reverse proxy, which sends the node's own address as `Host`.

use crate::common::Nodes;
use crate::common::http::{ask, get};

const PAGE: &str = "origin: https://kv.example.org:8443";
const FETCH: &str = "x-requested-with: fetch";
const SAME_ORIGIN: &str = "sec-fetch-site: same-origin";

fn start() -> Nodes {
    Nodes::start_with(1, |config| config.http_hosts = vec!["kv.example.org".into()])
}

#[test]
fn the_page_behind_a_proxy_writes_under_a_known_name() {
    let nodes = start();
    let cases: [&[&str]; 3] = [
        &[PAGE, FETCH, SAME_ORIGIN],
        // Without TLS, a browser sends no Sec-Fetch-Site.
        &["origin: http://kv.example.org", FETCH],
        &["origin: http://10.1.2.3:8080", "x-requested-with: anonymous"],
    ];
    for headers in cases {
        let answer = ask(nodes.address(0), "PUT /keys/k", headers, "v");
        assert_eq!(answer.status, 204, "{headers:?}");
        assert_eq!(answer.header("access-control-allow-origin"), None, "{headers:?}");
    }
}

#[test]
fn the_page_behind_a_proxy_is_refused_with_advice_under_an_unknown_name() {
    let nodes = start();
    let headers = ["origin: http://rebound.example:8080", FETCH, SAME_ORIGIN];
    let refused = ask(nodes.address(0), "PUT /keys/k", &headers, "v");
    assert_eq!(refused.status, 403);
    assert!(refused.text().contains("--http-host rebound.example,"), "{}", refused.text());
}

#[test]
fn other_origins_are_refused_even_under_the_name_of_the_proxy() {
    let nodes = start();
    let at = nodes.address(0);
    let cases: [&[&str]; 6] = [
        &[PAGE],
        &[PAGE, "access-control-request-headers: x-requested-with"],
        // Android's WebView adds its application's name to the requests of every site.
        &[PAGE, "x-requested-with: com.example.app"],
        &[PAGE, FETCH, "sec-fetch-site: same-site"],
        &[PAGE, FETCH, "sec-fetch-site: cross-site"],
        &["origin: null", FETCH],
    ];
    for headers in cases {
        for what in ["OPTIONS /keys/k", "PUT /keys/k", "DELETE /keys/k", "GET /keys"] {
            assert_eq!(ask(at, what, headers, "").status, 403, "{what} {headers:?}");
        }
    }
    assert_eq!(get(at, "/keys/k").status, 404);

    // The page's header proves its origin only as long as no preflight allows it.
    let preflight = ask(at, "OPTIONS /keys/k", &[&format!("origin: http://{at}")], "");
    let allowed = preflight.header("access-control-allow-headers").unwrap();
    assert!(!allowed.contains("x-requested-with") && !allowed.contains('*'), "{allowed}");
}
