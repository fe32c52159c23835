//! The files that are mounted where Bitnami's image looks for them.

use std::path::{Path, PathBuf};

use super::Bitnami;
use crate::config::env_file::EnvFile;
use crate::config::files::{Files, may_exist};
use crate::config::problem::Findings;
use crate::config::{Origin, Problem};

/// Configuration is mounted here, or in the volume's `conf`.
const INSTALLED_CONF: &str = "/opt/bitnami/rabbitmq/etc/rabbitmq";
const INIT_SCRIPTS: &str = "/docker-entrypoint-initdb.d";

impl Bitnami<'_> {
    pub(super) fn conf_directories(&self) -> Vec<PathBuf> {
        let both = self.volume.iter().flat_map(|volume| [volume.join("conf"), INSTALLED_CONF.into()]);
        both.filter(|directory| directory.is_dir()).collect()
    }

    /// Reads the configuration files, and reports the scripts.
    pub(in crate::config) fn add_files(&self, files: &mut Files, findings: &mut Findings) {
        // Release 0.5 read neither `CONF_FILE` nor `conf.d`, so a node that it created only warns of those files.
        let mut further: Vec<PathBuf> =
            self.take("CONF_FILE").map(|(path, _)| PathBuf::from(path)).into_iter().collect();
        for directory in self.conf_directories().into_iter().rev() {
            for path in ["rabbitmq.conf", "custom.conf", "advanced.config"].map(|name| directory.join(name)) {
                if may_exist(&path) && !files.paths.contains(&path) {
                    files.add(&path, self.environment, &mut findings.problems);
                }
            }
            further.extend(list(&directory.join("conf.d"), "conf"));
            self.report_env_file(&directory, findings);
            files.directories.insert(0, directory);
        }

        further.retain(|path| !files.paths.contains(path));
        for path in further {
            if self.has_defaults() {
                files.add(&path, self.environment, &mut findings.problems);
            } else {
                let text = "this file is not read: mount it in /etc/rabbitmq/conf.d";
                findings.warnings.push(Problem::new(Origin::File(path), text));
            }
        }

        if self.volume.is_some() && !list(Path::new(INIT_SCRIPTS), "sh").is_empty() {
            findings.warnings.push(Problem::new(Origin::File(INIT_SCRIPTS.into()), "these scripts are not run"));
        }
    }

    fn report_env_file(&self, directory: &Path, findings: &mut Findings) {
        let path = directory.join("rabbitmq-env.conf");
        if !may_exist(&path) || self.environment.value("CONF_ENV_FILE").is_some() {
            return;
        }

        let mut problems = Vec::new();
        let protects =
            EnvFile::load(Some(directory), self.environment, &mut problems).protects() || !problems.is_empty();
        let list = if protects { &mut findings.first_boot } else { &mut findings.warnings };
        list.push(Problem::new(Origin::File(path), "this file is not read: name it in RABBITMQ_CONF_ENV_FILE"));
    }
}

/// The files of a directory that have this extension, in the order of their names.
fn list(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths: Vec<PathBuf> = paths.filter(|path| path.extension().is_some_and(|own| own == extension)).collect();
    paths.sort();
    paths
}
