//! `swarmctl wait`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use proto::containers::WaitRequest;

/// Block until one or more containers stop, then print their exit codes
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl wait migration.1
  test $(swarmctl wait migration.1) = 0")]
pub struct Wait {
    /// Name, ID or unique ID prefix of a task, or a service with one task
    #[arg(required = true, value_name = "TASK")]
    tasks: Vec<String>,
}

impl Wait {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let mut errors = vec![];
        for task in self.tasks {
            match exit_code(&connection, &task).await {
                Ok(code) => output::line(code)?,
                Err(error) => errors.push(error),
            }
        }
        Error::join(errors)
    }
}

async fn exit_code(connection: &Connection, task: &str) -> Result<i32, Error> {
    Ok(connection.container(task)?.wait(WaitRequest::default()).await?.exit_code)
}
