//! The [sets](types::stack::sets) among the stored services.

use std::collections::BTreeSet;

use types::Service;
use types::stack::{STACK_LABEL, sets};

use crate::State;

impl State {
    /// The services whose slots form a set with those of `service`, including itself, ordered by
    /// name. It is empty if the service is in no set. A migration ends, and so is in none.
    pub fn set_of<'s>(&'s self, service: &Service) -> Vec<&'s Service> {
        let Some(stack) = service.spec.labels.get(STACK_LABEL) else { return vec![] };
        let servers = self.services_of_stack(stack).filter(|other| !other.is_migration());
        let set = sets::set_of(&service.spec, servers.map(|other| &other.spec));
        set.into_iter().filter_map(|spec| Some(&**self.service_by_name(&spec.name)?)).collect()
    }

    /// Like [`Self::set_of`], but empty unless the rules of the service spread its set.
    pub fn spread_set_of<'s>(&'s self, service: &Service) -> Vec<&'s Service> {
        if service.spec.task.rules().spreads_sets() { self.set_of(service) } else { vec![] }
    }

    /// Removes the services whose set is spread from a list. Each set is only derived once.
    pub fn remove_spread_sets(&self, services: &mut Vec<&Service>) {
        let mut members = BTreeSet::new();
        services.retain(|service| {
            if !members.contains(&service.id) {
                members.extend(self.spread_set_of(service).iter().map(|member| member.id));
            }
            !members.contains(&service.id)
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::container_spec::{Mount, MountKind};
    use types::service::ServiceMode;
    use types::{ServiceId, Timestamp, Version};

    use super::*;
    use crate::{Action, Transaction};

    /// Each text is `REPLICAS IMAGE VOLUME [ARGUMENT…]`. Returns the size of the first one's set.
    fn size_of_set(texts: &[&str]) -> usize {
        let services = (1..).zip(texts).map(|(number, text)| {
            let words = Vec::from_iter(text.split(' '));
            let mut service = types::testing::service(number);
            service.spec.name = format!("s_{number}");
            service.spec.labels.insert(STACK_LABEL.to_owned(), "s".to_owned());
            service.spec.mode = ServiceMode::Replicated { replicas: words[0].parse().unwrap() };
            let container = &mut Arc::make_mut(&mut service.spec.task).container;
            container.image = words[1].into();
            container.args = words[3..].iter().map(ToString::to_string).collect();
            let source = words[2].trim_end_matches(":ro").to_owned();
            container.mounts = vec![Mount {
                kind: if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume },
                read_only: words[2].ends_with(":ro"),
                source,
                target: "/data".into(),
                ..Mount::default()
            }];
            Action::Create(service.into())
        });
        let mut state = State::default();
        let transaction = Transaction { now: Timestamp(1), actions: services.collect() };
        state.apply(Version { index: 1 }, &transaction).unwrap();
        state.set_of(state.service(ServiceId::from_number(1)).unwrap()).len()
    }

    #[test]
    fn set_has_one_image_one_program_and_a_volume_for_each_member() {
        let table: [(&[&str], usize); 14] = [
            (&["1 db a", "1 db b", "1 db c"], 3),
            (&["1 db /srv/a", "1 db /srv/b", "1 db /srv/c"], 3),
            (&["1 db a --first", "1 db b", "1 db:2 c --other"], 3),
            (&["1 db a etcd -a", "1 db b /bin/etcd -b", "1 db c etcd", "1 db d haproxy"], 3),
            (&["3 db a-{{.Task.Slot}}"], 1),
            (&["2 db a-{{.Task.Slot}}", "1 db b"], 2),
            (&["1 db a", "1 db b"], 0),
            (&["1 db a", "1 db b", "0 db c"], 0),
            (&["1 db a", "1 db b", "1 other c"], 0),
            (&["1 db a", "1 db b worker", "1 db c cron"], 0),
            (&["1 db a", "1 db a", "1 db a"], 0),
            (&["1 db a:ro", "1 db b", "1 db c", "1 db d"], 0),
            (&["3 db a"], 0),
            (&["3 db a-{{.Task.ID}}"], 0),
        ];
        for (texts, size) in table {
            assert_eq!(size_of_set(texts), size, "{texts:?}");
        }
    }
}
