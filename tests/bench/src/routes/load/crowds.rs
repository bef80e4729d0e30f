//! The memory of each proxy for idle connections and for WebSockets, and how much of it returns.

use std::time::Duration;

use anyhow::Result;
use harness::Programs;

use super::peers::{HAPROXY, NGINX, OURS};
use super::setup::Setup;
use crate::results::Results;
use crate::routes::memory_mib;

/// Each WebSocket takes two of the 1,024 descriptors that a peer has by default.
const CONNECTIONS: u32 = 450;
const RETURN_TIME: Duration = Duration::from_secs(5);
const WEBSOCKET: [&str; 4] = [
    "Connection: upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: c2hvcC5leGFtcGxlLmNvbQ==",
];

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    for (kind, path, headers) in [("idle", "/kib", &[][..]), ("websocket", "/socket", &WEBSOCKET)] {
        // New proxies have no free memory from the other kind.
        let mut setup = Setup::new(programs)?;
        setup.add_route("/kib", "", &[])?;
        setup.start_peers(&[NGINX, HAPROXY], "location / { proxy_pass http://task; }")?;
        for proxy in [OURS, NGINX, HAPROXY] {
            let open = || setup.site(proxy).idle_after(setup.address(), path, headers);
            let _first = setup.lab.outside(open)?;
            let before = memory_mib(&setup.lab, proxy.name)?;
            let crowd: Vec<_> = setup.lab.outside(|| (0..CONNECTIONS).map(|_| open()).collect())?;
            std::thread::sleep(RETURN_TIME);
            let added = memory_mib(&setup.lab, proxy.name)? - before;
            drop(crowd);
            std::thread::sleep(RETURN_TIME);
            let kept = memory_mib(&setup.lab, proxy.name)? - before;
            let name = format!("{}.{kind}", proxy.name);
            results.add(&name, "KiB", vec![added * 1024.0 / f64::from(CONNECTIONS)]);
            results.add(&format!("{name}.kept"), "%", vec![100.0 * kept / added]);
        }
    }
    Ok(())
}
