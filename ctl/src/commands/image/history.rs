//! `swarmctl image history`

use clap::Args;
use proto::daemon::GetHistoryRequest;
use types::Timestamp;

use crate::connection::connect::Host;
use crate::error::Error;
use crate::output::format::{Column, Format, hidden, print_list, row, shown};
use crate::output::human;
use crate::output::task_list::truncate;

const COLUMNS: [Column; 5] = [
    shown("CreatedSince", "CREATED"),
    shown("CreatedBy", "CREATED BY"),
    shown("Size", "SIZE"),
    shown("Comment", "COMMENT"),
    hidden("CreatedAt", "CREATED AT"),
];

/// Length of an instruction in the table.
const CREATED_BY_LEN: usize = 45;

/// Show the history of an image
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image history web:1
  swarmctl image history --no-trunc --format '{{.CreatedBy}}' web:1")]
pub(crate) struct History {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "IMAGE")]
    image: String,
    /// Format output as table, json or a Go template such as {{.CreatedBy}}
    #[arg(long)]
    format: Option<Format>,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
}

impl History {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let mut images = host.connect().await?.images()?;
        let request = GetHistoryRequest { key: self.image };
        let entries = images.get_history(request).await?.into_inner().entries;
        let now = Timestamp::now();
        let rows = entries.into_iter().rev().map(|entry| {
            let created = Timestamp(entry.created);
            let since = if created.is_set() {
                human::ago(now, created)
            } else {
                "N/A".to_owned()
            };
            let created_by = if self.no_trunc {
                entry.created_by
            } else {
                truncate(&entry.created_by, CREATED_BY_LEN)
            };
            let cells = [
                since.into(),
                created_by.into(),
                human::size(entry.size_bytes).into(),
                entry.comment.into(),
                created.to_string().into(),
            ];
            row(&COLUMNS, cells)
        });
        print_list(&COLUMNS, rows.collect(), self.format.as_ref(), false)
    }
}
