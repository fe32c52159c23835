//! A steady load beside faults.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::{Cluster, Program, Running, Verdict, scaled, wait_for};

/// Publishers and consumers that go on until [`Load::finish`], and keep a history that is checked then.
pub struct Load {
    program: Running,
    history: PathBuf,
    stop_file: PathBuf,
}

impl Load {
    /// Starts publishers and consumers on a queue of that name and waits until messages flow.
    pub fn start(cluster: &Cluster, queue: &str) -> Load {
        Load::start_on(cluster, queue, &cluster.ports())
    }

    /// The same, with clients on the nodes of these AMQP ports only, separated by commas.
    pub fn start_on(cluster: &Cluster, queue: &str, ports: &str) -> Load {
        let history = cluster.directory().join(format!("{queue}.jsonl"));
        let stop_file = cluster.directory().join(format!("{queue}.stop"));
        let program = Program::python("load.py")
            .arg("--ports", ports)
            .arg("--history", history.display())
            .arg("--stop-file", stop_file.display())
            .arg("--queue", queue)
            .arg("--seconds", 600)
            .arg("--limit", 900)
            .arg("--rate", scaled(100, 300))
            .arg("--drain", 90)
            .start();
        let load = Load { program, history, stop_file };
        load.await_confirms(200);
        load
    }

    /// Waits until the history has so many more confirms than now.
    pub fn await_confirms(&self, count: usize) {
        let confirmed = || fs::read_to_string(&self.history).unwrap_or_default().matches(r#""e": "confirm""#).count();
        let goal = confirmed() + count;
        wait_for("publishes to be confirmed", Duration::from_secs(60), || (confirmed() >= goal).then_some(()));
    }

    /// Stops publishing, lets the queue drain, and checks the history.
    pub fn finish(self) -> Verdict {
        fs::write(&self.stop_file, b"").expect("a file can be written");
        self.program.pass()
    }
}
