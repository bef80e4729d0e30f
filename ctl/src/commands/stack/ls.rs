//! `swarmctl stack ls`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::format::{Column, Format, Row, print_rows, row, shown};
use ctl_client::output::natural;
use itertools::Itertools as _;
use proto::control::{ListServicesRequest, ServiceView};
use types::stack::STACK_LABEL;

const COLUMNS: [Column; 2] = [shown("Name", "NAME"), shown("Services", "SERVICES")];

/// List stacks
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack ls
  swarmctl stack ls --format '{{.Name}}'")]
pub(crate) struct Ls {
    /// Format output as table, json or a Go template such as {{.Name}}
    #[arg(long)]
    format: Option<Format>,
}

impl Ls {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let control = host.connect().await?.control();
        let list = control.list_services(ListServicesRequest::default()).await?;
        print_rows(&COLUMNS, rows(list.services), self.format.as_ref())
    }
}

/// One row per stack. As in Docker, the stacks are derived from the labels of the services.
fn rows(views: Vec<ServiceView>) -> Vec<Row> {
    let specs = views.into_iter().filter_map(|view| view.service?.spec);
    let counts = specs.filter_map(|mut spec| spec.labels.remove(STACK_LABEL)).counts();
    // Names that the natural order does not distinguish stay in the order of their bytes.
    let stacks =
        counts.into_iter().sorted().sorted_by(|(left, _), (right, _)| natural::order(left, right));
    let cells = stacks.map(|(name, count)| [name.into(), count.to_string().into()]);
    cells.map(|values| row(&COLUMNS, values)).collect()
}

#[cfg(test)]
mod tests {
    use ctl_client::output::format::list;
    use types::{Service, ServiceId, ServiceSpec};

    use super::*;

    #[test]
    fn stacks_are_counted_by_label() {
        let view = |stack: Option<&str>| {
            let label = stack.map(|stack| (STACK_LABEL.to_owned(), stack.to_owned()));
            let spec =
                ServiceSpec { labels: label.into_iter().collect(), ..ServiceSpec::default() };
            ServiceView {
                service: Some((&Service::new(ServiceId::MIN, spec)).into()),
                ..ServiceView::default()
            }
        };
        let views =
            vec![view(Some("shop10")), view(None), view(Some("shop2")), view(Some("shop2"))];
        let quiet = false;
        assert_eq!(
            list(&COLUMNS, rows(views), None, quiet).unwrap(),
            "NAME      SERVICES\nshop2     2\nshop10    1\n"
        );
    }
}
