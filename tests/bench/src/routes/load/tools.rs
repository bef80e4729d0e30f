//! The clients that load a proxy.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::site::Site;
use harness::{Node, run, words};

use super::super::p99;
use super::setup::LARGE_BYTES;
use crate::results::measure_seconds;

const DURATION: Duration = Duration::from_secs(2);
const CONNECTING_THREADS: usize = 8;

/// The requests, connections or MiB of one run.
pub(super) struct Done {
    pub(super) count: f64,
    seconds: f64,
}

/// Runs on a client, with a URL and the headers of each request.
pub(super) type Tool = fn(&Node, &str, &[&str]) -> Result<Done>;

impl Done {
    pub(super) fn rate(&self) -> f64 {
        self.count / self.seconds
    }
}

/// The number at this distance after a marker, or before it if the distance is negative.
fn number_at(output: &str, marker: &str, distance: isize) -> Result<f64> {
    let all_words = words(output);
    let marker_index = all_words.iter().position(|word| *word == marker);
    let word = marker_index.and_then(|index| all_words.get(index.checked_add_signed(distance)?));
    Ok(word.with_context(|| format!("no {marker} in {output}"))?.parse()?)
}

fn output_of(client: &Node, command_line: &str, url: &str, headers: &[&str]) -> Result<String> {
    let (program, options) = command_line.split_once(' ').context("no options")?;
    let header_options = headers.iter().flat_map(|header| ["-H", *header]);
    run(client.command(program)?.args(words(options)).args(header_options).arg(url))
}

/// HTTP/1.1 on 64 connections.
pub(super) fn wrk(client: &Node, url: &str, headers: &[&str]) -> Result<Done> {
    let output = output_of(client, "wrk -t1 -c64 -d2s", url, headers)?;
    ensure!(!output.contains("Non-2xx") && !output.contains("errors"), "{output}");
    let count = number_at(&output, "requests", -1)?;
    Ok(Done { count, seconds: count / number_at(&output, "Requests/sec:", 1)? })
}

/// HTTP/2 on 8 connections with 8 streams each.
pub(super) fn h2load(client: &Node, url: &str, headers: &[&str]) -> Result<Done> {
    let output = output_of(client, "h2load -c8 -m8 -D2", url, headers)?;
    ensure!(
        output.contains("protocol: h2") && number_at(&output, "failed,", -1)? == 0.0,
        "{output}"
    );
    let count = number_at(&output, "succeeded,", -1)?;
    Ok(Done { count, seconds: count / number_at(&output, "req/s,", -1)? })
}

/// HTTP/1.1 on 64 connections, at a fixed number of requests per second. The warm-up has the handshakes.
pub(super) fn p99_ms(client: &Node, url: &str, rate: f64) -> Result<f64> {
    let log = client.dir().join("h2load.tsv");
    std::fs::write(&log, "")?; // h2load appends to the log.
    let command_line = format!(
        "h2load --h1 -c64 -D2 --warm-up-time 500ms --rps {} --log-file {}",
        rate / 64.0,
        log.display()
    );
    let output = output_of(client, &command_line, url, &[])?;
    ensure!(number_at(&output, "failed,", -1)? == 0.0, "{output}");
    let requests = std::fs::read_to_string(log)?;
    // The third column is the duration of a request in microseconds.
    let micros = requests.lines().filter_map(|line| line.split('\t').nth(2)?.parse().ok());
    Ok(p99(micros.collect()) / 1000.0)
}

/// Connections with a full handshake and one request each.
pub(super) fn connect(site: &Site, node: IpAddr) -> Result<Done> {
    let start = Instant::now();
    let repeat = || {
        let attempts = std::iter::repeat_with(|| site.get(node, "/kib", &[]).map(|_| 1.0));
        attempts.take_while(|_| start.elapsed() < DURATION).sum::<Result<f64>>()
    };
    let count = std::thread::scope(|scope| {
        let threads = [(); CONNECTING_THREADS].map(|()| scope.spawn(repeat));
        threads
            .map(|thread| thread.join().expect("it returns its errors"))
            .into_iter()
            .sum::<Result<_>>()
    })?;
    Ok(Done { count, seconds: DURATION.as_secs_f64() })
}

pub(super) fn download(client: &Node, url: &str) -> Result<Done> {
    transfer(client, url, "-w %{size_download}")
}

pub(super) fn upload(client: &Node, url: &str) -> Result<Done> {
    let file = client.dir().join("large");
    std::fs::File::create(&file)?.set_len(LARGE_BYTES)?;
    transfer(client, url, &format!("-w %{{size_upload}} -H Expect: -T {}", file.display()))
}

fn transfer(client: &Node, url: &str, options: &str) -> Result<Done> {
    let seconds = measure_seconds(|| {
        let size = curl(client, url, options, &[])?;
        ensure!(size == LARGE_BYTES as f64, "{size} bytes were transferred");
        Ok(())
    })?;
    Ok(Done { count: (LARGE_BYTES >> 20) as f64, seconds })
}

/// The size of a response's body as it is sent.
pub(super) fn body_bytes(client: &Node, url: &str, header: &str) -> Result<f64> {
    curl(client, url, "-w %{size_download}", &[header])
}

/// Returns the number that the options make it print.
fn curl(client: &Node, url: &str, options: &str, headers: &[&str]) -> Result<f64> {
    let command_line = format!("curl -fsSk --noproxy * --http1.1 -o /dev/null {options}");
    Ok(output_of(client, &command_line, url, headers)?.trim().parse()?)
}
