//! `swarmctl top`: the processes of a container.

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::table::table_with_min_width;
use proto::containers::ListProcessesRequest;
use types::escape;

/// Minimum width of a column, as in Docker.
const WIDTH_MIN: usize = 20;

/// Display the running processes of a container
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl top web.3
  swarmctl top web.3 aux
  swarmctl top web.3 -o pid,rss,etime,args")]
pub struct Top {
    /// Name, ID or unique ID prefix of a task, or a service with one running task
    #[arg(value_name = "TASK")]
    task: String,
    /// Options of ps: -ef, aux, or -o with columns
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ps OPTIONS")]
    ps_args: Vec<String>,
}

impl Top {
    /// The command for a container, without options of `ps`, as `compose top` runs it.
    pub(crate) fn of(container: &str) -> Self {
        Self { task: container.to_owned(), ps_args: vec![] }
    }

    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let container = host.connect().await?.container(&self.task)?;
        let request = ListProcessesRequest { ps_args: self.ps_args };
        let list = container.list_processes(request).await?;
        let processes = list.processes.into_iter().map(|process| process.values);
        // The texts come from the container, and must not control the terminal.
        let escape_cell = |text: String| escape::value(&text).into_owned();
        let rows: Vec<Vec<String>> = std::iter::once(list.titles)
            .chain(processes)
            .map(|row| row.into_iter().map(escape_cell).collect())
            .collect();
        Ok(output::write(&table_with_min_width(&rows, WIDTH_MIN))?)
    }
}
