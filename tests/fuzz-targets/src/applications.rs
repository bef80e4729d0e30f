//! Fuzz targets for compose files, and for the labels that configure canary steps and autoscaling.

use std::io;
use std::path::Path;

use compose::{Input, Source, Target};

/// A machine whose files all have the same content, so that a file can include and extend itself.
struct Machine<'a>(&'a [u8]);

impl Source for Machine<'_> {
    fn read(&self, _: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        Ok(self.0[..self.0.len().min(bytes_max)].to_vec())
    }

    fn variable(&self, name: &str) -> Option<String> {
        // Only short names are set, so that inputs can refer to both set and unset variables.
        (name.len() < 4).then(|| name.to_owned())
    }
}

/// A valid file produces specs for each target; an invalid one has at least one error.
pub(crate) fn compose_file(data: &[u8]) {
    for target in
        [Target::default(), Target::Stack(types::stack::Rules::Compose), Target::Containers]
    {
        let input = Input {
            files: vec!["compose.yaml".to_owned()],
            directory: "/app".into(),
            profiles: vec!["*".to_owned()], // Enables all profiles.
            target,
            ..Input::default()
        };
        match compose::load(&input, &Machine(data)) {
            Ok(project) => {
                let services = project.stack().services;
                assert_eq!(services.len(), project.start_order().len());
                for service in &project.services {
                    let replica = 1;
                    project.container(service, replica); // Only a panic would be a defect.
                }
            }
            Err(errors) => assert!(!errors.0.is_empty(), "a failure has a reason"),
        }
    }
}

/// Accepted canary steps and settings of autoscaling and backups are in the ranges on which the
/// managers rely.
pub(crate) fn service_labels(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(steps) = types::trial::steps(&text) {
        assert!(!steps.is_empty());
        assert!(steps.iter().all(|step| step.share <= 100), "a share is a percentage");
    }
    if let Ok(settings) = types::autoscale::Autoscale::parse(&text) {
        assert!(1 <= settings.min && settings.min <= settings.max);
        assert!(settings.nano_cpus > 0, "the CPU target is positive");
    }
    if let Ok(settings) = types::backup::BackupSettings::parse(&text) {
        assert!(settings.every.as_secs() >= 60);
        assert!(settings.failover.is_zero() || settings.failover.as_secs() >= 120);
    }
}
