//! `swarmctl volume ls`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::filter::Filters;
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::flags::node::{NodesFlags, Sizes};
use ctl_client::output::format::{Column, Row, hidden, is_default_table, labels, row, shown};
use ctl_client::output::{human, natural};
use proto::daemon::{ListVolumesRequest, Volume};

use super::{filter_properties, scope};

pub(super) const COLUMNS: [Column; 7] = [
    shown("Driver", "DRIVER"),
    shown("Name", "VOLUME NAME"),
    hidden("Scope", "SCOPE"),
    hidden("Mountpoint", "MOUNTPOINT"),
    hidden("Labels", "LABELS"),
    hidden("Links", "LINKS"),
    hidden("Size", "SIZE"),
];

/// List volumes
#[derive(Args, Debug)]
#[command(mut_args(help("dangling, driver, label or name", "{{.Name}} {{.Size}}")))]
#[command(mut_arg("quiet", |flag| flag.help("Only display volume names")))]
#[command(after_help = "Examples:
  swarmctl volume ls
  swarmctl volume ls --all-nodes
  swarmctl volume ls --filter dangling=true --filter label=team=shop
  swarmctl volume ls --format '{{.Name}} {{.Mountpoint}}'")]
pub struct Ls {
    #[command(flatten)]
    list: ListFlags,
    #[command(flatten)]
    nodes: NodesFlags,
}

impl Ls {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let filters = Filters::new(&self.list.filters, selection::volume::KEYS)?;
        if self.nodes.all_nodes && !self.list.quiet {
            return Box::pin(super::all_nodes::print(host, &self.list, &filters)).await;
        }
        // Sizes take long to compute, and the default table does not show them.
        let with_sizes = !self.list.quiet && !is_default_table(self.list.format.as_ref());
        let read_node = async |connection: &Connection| -> Result<Vec<Row>, Error> {
            let request = ListVolumesRequest { with_sizes };
            let response = connection.volumes()?.list(request).await?;
            let selected = select_sorted(response.volumes, &filters);
            Ok(selected.iter().map(volume_row).collect())
        };
        let print = |columns: &[Column], rows| self.list.print(columns, rows);
        let sizes = Sizes::computed_if(with_sizes);
        self.nodes.list(host, COLUMNS.into(), sizes, read_node, print).await
    }
}

pub(super) fn select_sorted(mut volumes: Vec<Volume>, filters: &Filters<'_>) -> Vec<Volume> {
    volumes.retain(|volume| filter_properties(volume).matches(filters));
    volumes.sort_by(|left, right| natural::order(&left.name, &right.name));
    volumes
}

pub(super) fn volume_row(volume: &Volume) -> Row {
    let size = volume.size_bytes.map(human::size);
    let links = volume.tasks.len();
    let cells = [
        volume.driver.as_str().into(),
        volume.name.as_str().into(),
        scope(volume).into(),
        volume.mountpoint.as_str().into(),
        labels(&volume.labels),
        links.to_string().into(),
        size.unwrap_or_else(|| "N/A".to_owned()).into(),
    ];
    row(&COLUMNS, cells)
}

#[cfg(test)]
mod tests {
    use ctl_client::flags::filter::Filter;
    use ctl_client::output::format::list;

    use super::*;

    fn volume(name: &str, driver: &str, team: &str, task: Option<&str>) -> Volume {
        Volume {
            name: name.to_owned(),
            driver: driver.to_owned(),
            labels: [("team".to_owned(), team.to_owned())].into(),
            tasks: task.map(str::to_owned).into_iter().collect(),
            is_shared: driver != "local",
            ..Volume::default()
        }
    }

    fn show(filters: &[&str], format: &str) -> String {
        let volumes = vec![
            volume("db10", "local", "shop", Some("shop.1")),
            volume("db2", "local", "blog", None),
            volume("media", "nfs", "shop", None),
        ];
        let parsed: Vec<Filter> = filters.iter().map(|text| text.parse().unwrap()).collect();
        let keys = ["dangling", "driver", "label", "label!", "name"];
        let filters = Filters::new(&parsed, &keys).unwrap();
        let rows = select_sorted(volumes, &filters).iter().map(volume_row).collect();
        let quiet = false;
        list(&COLUMNS, rows, Some(&format.parse().unwrap()), quiet).unwrap()
    }

    #[test]
    fn table_matches_docker() {
        let expected = "DRIVER    VOLUME NAME\n\
                        local     db2\n\
                        local     db10\n\
                        nfs       media\n";
        assert_eq!(show(&[], "table"), expected);
    }

    #[test]
    fn filters_select_volumes() {
        for (filters, expected) in [
            (&["dangling=true"][..], "db2\nmedia\n"),
            (&["dangling=false"], "db10\n"),
            (&["driver=nfs"], "media\n"),
            (&["name=db"], "db2\ndb10\n"),
            (&["name=^db.$"], "db2\n"),
            (&["label=team=shop"], "db10\nmedia\n"),
            (&["label!=team=shop"], "db2\n"),
        ] {
            assert_eq!(show(filters, "{{.Name}}"), expected, "{filters:?}");
        }
        let details = show(&["driver=nfs"], "{{.Scope}} {{.Links}} {{.Size}} {{.Labels}}");
        assert_eq!(details, "global 0 N/A team=shop\n");
    }
}
