//! Validates the `Host` header, against DNS rebinding.
//!
//! A site can point its own name at a node that only the victim's browser reaches, which defeats
//! the same-origin policy. Such requests still carry that site's name in `Host`, so a node serves
//! only its own names. TLS needs no check: the browser verifies the name against the certificate.
//! If a login is required, etcd's routes and the probes check only requests that have an `Origin`.

use std::net::IpAddr;

use rustix::system::uname;

use super::request::Request;
use crate::net::{NodeContext, Overview};

/// The host of an address, without its port. An IPv6 address keeps its brackets.
pub fn host(address: &str) -> &str {
    let port = address.rsplit_once(':');
    let port = port.filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    port.map_or(address, |(host, _)| host)
}

fn is_ip_address(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// Refuses a value of `--http-host` that no `Host` header would match.
pub(crate) fn check_host_setting(value: &str) -> Result<(), String> {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        !label.is_empty() && label.bytes().all(is_allowed)
    };
    let is_name = host(value).trim_end_matches('.').split('.').all(is_label);
    if is_name || is_ip_address(value) || is_ip_address(host(value)) {
        return Ok(());
    }
    Err(format!(
        "\"{}\" is not a host name: list each name in ASCII, such as kv.example.org, without a \
         wildcard, scheme or path",
        value.escape_debug()
    ))
}

/// Accepts IP addresses, this machine's names, member names and `--http-host` names. Clients other
/// than browsers may omit the header.
pub fn is_known(requested: &str, context: &NodeContext, overview: &Overview) -> bool {
    let requested = host(requested).trim_end_matches('.').to_ascii_lowercase();
    if requested.is_empty()
        || is_ip_address(&requested)
        || requested == "localhost"
        || requested.ends_with(".localhost")
    {
        return true;
    }

    let members = overview.status.members.iter().map(|(_, address)| host(address));
    let settings = context.names.iter().map(|name| host(name));
    let mut names = members.chain(settings).chain([host(&context.address)]);
    names.any(|name| name.trim_end_matches('.').eq_ignore_ascii_case(&requested))
        || uname().nodename().to_bytes().eq_ignore_ascii_case(requested.as_bytes())
}

/// The error text for an unknown host.
pub fn explain(requested: &str) -> String {
    let name = host(requested).escape_default();
    format!(
        "unknown host \"{name}\", rejected to prevent DNS rebinding. Start the node with \
         --http-host {name}, or use its IP address\n"
    )
}

/// Checks a request whose origin is no member's. Only the web page behind a proxy passes. The proxy
/// may have replaced `Host`, so the origin's name is checked against DNS rebinding.
pub fn check_proxied_page(
    request: &Request,
    context: &NodeContext,
    overview: &Overview,
) -> Result<(), String> {
    match request.origin.as_deref().and_then(|origin| origin.split_once("://")) {
        Some((_, name)) if request.is_same_origin && is_known(name, context, overview) => Ok(()),
        Some((_, name)) if request.is_same_origin => Err(explain(name)),
        _ => {
            Err("cross-origin request denied: the origin is not a member of this cluster\n".into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{check_host_setting, host};

    #[test]
    fn a_setting_must_be_a_name_or_an_address() {
        for good in
            ["kv", "KV-1.a_b.org", "kv.org.", "kv.org.:443", "10.0.0.1", "::1", "[::1]", "[::1]:80"]
        {
            assert_eq!(check_host_setting(good), Ok(()));
        }
        for bad in [
            "*",
            "*.org",
            ".kv.org",
            ".",
            "https://kv",
            "kv/ui",
            "kv:http",
            "a b",
            "kö",
            "",
            ":80",
            "kv..org",
        ] {
            assert!(check_host_setting(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_host_name_is_separated_from_the_port() {
        let cases = [
            ("kv1:7001", "kv1"),
            ("kv1", "kv1"),
            ("[fe80::1]", "[fe80::1]"),
            ("[fe80::1]:7001", "[fe80::1]"),
            ("", ""),
        ];
        for (address, name) in cases {
            assert_eq!(host(address), name, "{address}");
        }
    }
}
