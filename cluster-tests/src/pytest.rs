//! The pytest cases in `clients/python`, run against nodes that a test has started.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::process::{Command, Stdio};

use crate::program::{clients_directory, python};

/// One run of pytest. It prints a result for each case into the output of the test.
#[must_use = "nothing runs before `pass`"]
pub struct Pytest {
    selection: String,
    command: Command,
}

impl Pytest {
    /// Cases in the directory `package`, in the order of `selection`. That is a comma-separated list of `MODULE` or
    /// `MODULE:PART_OF_A_NAME`, of which each must match a case.
    pub fn new(package: &str, selection: &str) -> Pytest {
        let modules: BTreeSet<&str> = selection.split(',').filter_map(|entry| entry.split(':').next()).collect();
        let mut command = python();
        command.current_dir(clients_directory().join("python")).stdin(Stdio::null());
        command.args(["-m", "pytest"]).args(modules.iter().map(|module| format!("{package}/{module}.py")));
        Pytest { selection: format!("{package}/{selection}"), command }.arg("--select", selection)
    }

    /// Adds an option of pytest or of a `conftest.py`.
    pub fn arg(mut self, option: &str, value: impl Display) -> Pytest {
        // Until it has read the conftest files, pytest takes a separate value for a path.
        self.command.arg(format!("{option}={value}"));
        self
    }

    /// Runs the cases, which must all pass.
    pub fn pass(mut self) {
        let status = self.command.status().expect("python can be run; `make setup` installs it");
        assert!(status.success(), "pytest ended with {status} for {}; its summary names the cases", self.selection);
    }
}
