//! The application of the chaos tests. The variable `ROLE` selects its part: `Database`, `Worker`
//! (polls the database), `Reader` (shares its volume), `Job` (exits at once), or any other for a web
//! server. Only `Web` and `Worker` read the secret, because the others may have none.
//!
//! A request is one line: `page`, `busy` (uses the processor, for autoscaling), `write NUMBER` or
//! `rows`. The response ends with `ok` on success; the database answers any other line with `ok`.
//! Every HTTP request counts as `page`. `BAD` selects a defect: with `true` the process exits at
//! once, with `silent` it never listens on its port, and with `hanging` it never answers.
//!
//! Each process stays connected to the witness, a socket on which the test sees it start and end.
//! It sends `ROLE NODE TASK DATA`, where `DATA` is `empty` for a volume without rows and else
//! `-`. Later it sends `exit` before it exits by itself, or `terminated` on SIGTERM.
//!
//! The role `Wiki` is a database that has no witness, and also answers the request `files`. The roles
//! `Books`, `BooksDatabase` and `Migration` have no witness either: `run/books.rs` describes them.
//! Nor have `Kiosk` and `Report`, which `run/truth.rs` breaks.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use signal_hook::consts::SIGTERM;
use signal_hook::iterator::Signals;

const PORT: u16 = 8080;
const ROWS_FILE: &str = "/data/rows";
const IO_TIMEOUT: Duration = Duration::from_secs(2);
const BUSY_TIME: Duration = Duration::from_millis(10);
/// The time after which a hanging migration gives up.
const HANG_TIME: Duration = Duration::from_secs(12);
/// Maximum time for open requests after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

static OPEN_REQUESTS: AtomicUsize = AtomicUsize::new(0);
/// An error must reach the test too, which takes its words for damaged files.
static FILES_AT_START: LazyLock<String> =
    LazyLock::new(|| file_editions().unwrap_or_else(|error| error.to_string()));

type Handler = fn(&str) -> io::Result<String>;

fn env_or_empty(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

fn main() -> io::Result<()> {
    let mut signals = Signals::new([SIGTERM])?;
    let role = env_or_empty("ROLE");
    match role.as_str() {
        "Wiki" => {
            LazyLock::force(&FILES_AT_START);
            return serve_until_killed(wiki);
        }
        "Report" => {
            while std::fs::exists("/witness/broken-Report")? {
                std::thread::sleep(Duration::from_millis(500));
            }
            return Ok(());
        }
        "Books" | "Kiosk" => return serve_until_killed(web),
        "BooksDatabase" => return serve_until_killed(database),
        "Command" => return std::fs::write("/data/result", "done"),
        "Migration" => return migrate(),
        _ => {}
    }
    let mut witness = UnixStream::connect("/witness/socket")?;
    let is_empty = (role == "Database" || role == "Reader") && !std::fs::exists(ROWS_FILE)?;
    let volume_state = if is_empty { "empty" } else { "-" };
    let greeting =
        format!("{role} {} {} {volume_state}\n", env_or_empty("NODE"), env_or_empty("TASK"));
    witness.write_all(greeting.as_bytes())?;
    let defect = env_or_empty("BAD");
    let must_crash = defect == "true";
    if role == "Job" || must_crash {
        witness.write_all(b"exit\n")?;
        std::process::exit(i32::from(must_crash)); // A crash has the exit code 1, and a job 0.
    }
    if role == "Web" || role == "Worker" {
        std::fs::read("/run/secrets/key")?; // The task fails if its secret is missing.
    }
    if role == "Worker" {
        std::thread::spawn(poll_database);
    }
    let handler: Handler = if role == "Database" { database } else { web };
    let port = if defect == "silent" { 0 } else { PORT }; // No client knows the random port for 0.
    let listener = TcpListener::bind(("0.0.0.0", port))?;
    if defect != "hanging" {
        let listener = listener.try_clone()?; // The original keeps the port open until the exit.
        std::thread::spawn(move || serve(&listener, handler));
    }

    signals.forever().next(); // Waits for SIGTERM.
    drop(witness.write_all(b"terminated\n")); // The test may have closed the connection.
    let start = Instant::now();
    while OPEN_REQUESTS.load(Ordering::SeqCst) > 0 && start.elapsed() < STOP_TIMEOUT {
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

fn serve_until_killed(handler: Handler) -> io::Result<()> {
    TcpListener::bind(("0.0.0.0", PORT)).map(|listener| serve(&listener, handler))
}

fn serve(listener: &TcpListener, handler: Handler) {
    for client in listener.incoming().flatten() {
        OPEN_REQUESTS.fetch_add(1, Ordering::SeqCst);
        std::thread::spawn(move || {
            drop(respond(client, handler)); // The client notices a missing response.
            OPEN_REQUESTS.fetch_sub(1, Ordering::SeqCst);
        });
    }
}

fn respond(mut client: TcpStream, handler: Handler) -> io::Result<()> {
    client.set_read_timeout(Some(IO_TIMEOUT))?;
    let mut request = String::new();
    let mut reader = BufReader::new(&client);
    reader.read_line(&mut request)?;
    if request.starts_with("GET ") {
        // Skips the headers, up to the empty line.
        while reader.read_line(&mut String::new())? > "\r\n".len() {}
        let defect = std::fs::read_to_string(format!("/witness/broken-{}", env_or_empty("ROLE")));
        let status = match defect.as_deref() {
            Ok("close") => return Ok(()),
            Ok(_) => "500 Internal Server Error",
            Err(_) => "200 OK",
        };
        let page = handler("page")?;
        let head = format!(
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            page.len()
        );
        return client.write_all((head + &page).as_bytes());
    }
    let response = handler(request.trim_end())
        .unwrap_or_else(|error| format!("{}: {error}.", env_or_empty("TASK")));
    client.write_all(response.as_bytes())
}

fn web(request: &str) -> io::Result<String> {
    let start = Instant::now();
    while request == "busy" && start.elapsed() < BUSY_TIME {
        std::hint::spin_loop();
    }
    if request == "page" || request == "busy" {
        return Ok(format!("{} {} ok", env_or_empty("ROLE"), env_or_empty("VERSION")));
    }
    query_database(request)
}

fn poll_database() {
    loop {
        if let Err(error) = query_database("page") {
            // The log may be on a full disk.
            drop(writeln!(io::stderr(), "database: {error}"));
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}

fn query_database(request: &str) -> io::Result<String> {
    let address = ("db", PORT)
        .to_socket_addrs()?
        .next()
        .ok_or_else(|| io::Error::other("the database has no address"))?;
    let mut stream = TcpStream::connect_timeout(&address, IO_TIMEOUT)?;
    stream.set_read_timeout(Some(IO_TIMEOUT * 2))?; // The database also has to sync its disk.
    stream.write_all(format!("{request}\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

fn database(request: &str) -> io::Result<String> {
    if request == "rows" {
        return Ok(std::fs::read_to_string(ROWS_FILE)? + "\nok");
    }
    if let Some(row) = request.strip_prefix("write ") {
        let mut file = OpenOptions::new().create(true).append(true).open(ROWS_FILE)?;
        // The period marks a complete row. The line break separates it from a torn previous row.
        file.write_all(format!("\n{row}.").as_bytes())?;
        file.sync_data()?;
        File::open("/data")?.sync_all()?; // A new file survives a power loss only with its entry.
    }
    Ok("ok".to_owned())
}

/// The response to `files` has three lines before the rows: the edition of the task, the editions of
/// its files at its start, and their editions now.
fn wiki(request: &str) -> io::Result<String> {
    if request != "files" {
        return database(request);
    }
    let lines =
        [env_or_empty("EDITION"), FILES_AT_START.clone(), file_editions()?, database("rows")?];
    Ok(lines.join("\n"))
}

/// One word for each file of the wiki. A complete file begins and ends with its edition.
fn file_editions() -> io::Result<String> {
    let mut paths = vec![PathBuf::from("/title")];
    for entry in std::fs::read_dir("/data/pages")? {
        paths.push(entry?.path());
    }
    let mut editions = Vec::new();
    for path in paths {
        let text = std::fs::read_to_string(path)?;
        let mut lines = text.lines();
        let edition = lines.next().filter(|first| lines.next_back() == Some(*first));
        editions.push(edition.unwrap_or("damaged").to_owned());
    }
    Ok(editions.join(" "))
}

/// Like Alembic, this fails without its database, and refuses a schema that is newer than its own.
fn migrate() -> io::Result<()> {
    let query = |request: &str| {
        let response = query_database(request)?;
        if response.ends_with("ok") { Ok(response) } else { Err(io::Error::other(response)) }
    };
    let version: u64 = env_or_empty("VERSION").parse().map_err(io::Error::other)?;
    query(&format!("write begin {version}"))?;
    let known = match env_or_empty("BEHAVIOR").as_str() {
        "Fails" => return Err(io::Error::other("the migration is invalid")),
        "Hangs" => {
            std::thread::sleep(HANG_TIME);
            return Err(io::ErrorKind::TimedOut.into());
        }
        "Outdated" => 0,
        _ => version,
    };
    let rows = query("rows")?;
    let mut schemas = rows
        .lines()
        .filter_map(|row| row.strip_prefix("schema ")?.strip_suffix('.')?.parse::<u64>().ok());
    if let Some(schema) = schemas.find(|schema| *schema > known) {
        return Err(io::Error::other(format!("schema {schema} is unknown")));
    }
    query(&format!("write schema {version}")).map(drop)
}
