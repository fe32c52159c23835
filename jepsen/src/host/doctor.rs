//! What this host can do: every mechanism is tried, in a namespace and on an image that go away afterwards.

use std::fs::{self, File};
use std::future::Future;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::image::{FileSystem, ImageDisk};
use super::netns::NetnsNetwork;
use super::probe::PROBE_PORT;
use super::runs::{RunId, RunIdLock};
use super::{Cut, Disk, DiskFault, Network, NetworkState, Probes, clean, fault, sys, tool};
use crate::nemesis::clock;

/// How long a write to a frozen disk is given to prove that it does not wait.
const FROZEN_WRITE_TIMEOUT: Duration = Duration::from_millis(300);

/// A mechanism, and whether it works here.
#[derive(Debug)]
pub struct Row {
    /// The fault.
    pub fault: &'static str,
    /// How it is done.
    pub mechanism: &'static str,
    /// A remark if it works; else why not.
    pub works: io::Result<&'static str>,
}

/// What the mechanisms are tried on.
struct Ground {
    run: RunId,
    network: io::Result<NetnsNetwork>,
    ext4: io::Result<ImageDisk>,
    xfs: io::Result<ImageDisk>,
    library: io::Result<Arc<Path>>,
}

type Tried = io::Result<&'static str>;

/// Tries everything. It takes a few seconds.
pub async fn examine() -> io::Result<Vec<Row>> {
    let lock = RunIdLock::acquire()?;
    let ground = tool::aside({
        let run = lock.run;
        move || {
            let library: io::Result<Arc<Path>> = fault::compile(&run.directory()).map(Arc::from);
            let disk = |node, system| ImageDisk::create(run, node, system, library.as_ref().ok().cloned());
            let ext4 = disk(0, FileSystem::Ext4);
            let xfs = disk(1, FileSystem::Xfs);
            Ok(Ground { run, network: NetnsNetwork::create(run, 2), ext4, xfs, library })
        }
    })
    .await?;
    let mut rows = network_rows(&ground).await;
    rows.extend(process_rows(&ground).await);
    rows.extend(disk_rows(&ground).await);
    tool::aside(move || clean::remove(lock.run)).await?;
    Ok(rows)
}

/// What this host can do, as `test.json` has it: each mechanism and whether it works. It is tried once in a process.
pub async fn told() -> &'static Value {
    static TOLD: OnceCell<Value> = OnceCell::const_new();
    let row = |row: &Row| json!({"fault": row.fault, "mechanism": row.mechanism, "works": row.works.is_ok()});
    let examined = async || match examine().await {
        Ok(rows) => rows.iter().map(row).collect(),
        Err(error) => json!({"error": error.to_string()}),
    };
    TOLD.get_or_init(examined).await
}

/// Prints rows as a table.
pub fn print(rows: &[Row]) {
    for row in rows {
        let (reply, remark) = match &row.works {
            Ok(remark) => ("yes", (*remark).to_owned()),
            Err(reason) => ("no", reason.to_string().lines().next().unwrap_or_default().to_owned()),
        };
        let line = format!("{reply:<4}{:<34}{:<46}{remark}", row.fault, row.mechanism);
        println!("{}", line.trim_end());
    }
}

async fn row(fault: &'static str, mechanism: &'static str, tried: impl Future<Output = Tried>) -> Row {
    Row { fault, mechanism, works: tried.await }
}

fn refuse<T>(why: &str) -> io::Result<T> {
    Err(io::Error::other(why.to_owned()))
}

fn is_writable(path: &str) -> bool {
    nix::unistd::access(path, nix::unistd::AccessFlags::W_OK).is_ok()
}

fn must(holds: bool, why: &str) -> Tried {
    if holds { Ok("") } else { refuse(why) }
}

impl Ground {
    fn network(&self) -> io::Result<&NetnsNetwork> {
        self.network.as_ref().map_err(|error| io::Error::other(error.to_string()))
    }

    fn ext4(&self) -> io::Result<&ImageDisk> {
        self.ext4.as_ref().map_err(|error| io::Error::other(error.to_string()))
    }

    /// Whether exactly these pairs fail while the network is so.
    async fn fails(&self, links: NetworkState, pairs: &[(usize, usize)]) -> Tried {
        let network = self.network()?;
        network.apply(&links).await?;
        let probes = network.probe().await;
        network.apply(&NetworkState::default()).await?;
        must(failing(&probes?) == pairs, "it has no effect")
    }

    /// The same after a command for the switch, which another one undoes.
    async fn fails_after(&self, program: &str, make: &[&str], undo: &[&str]) -> Tried {
        let network = self.network()?;
        let switch = self.run.switch();
        let within = |arguments: &[&str]| tool::run(program, &[&["-n", &switch], arguments].concat());
        within(make)?;
        let probes = network.probe().await;
        within(undo)?;
        must(failing(&probes?) == [(0, 1), (1, 0)], "it has no effect")
    }

    /// Runs a program at the first node's place.
    fn inside(&self, program: &str, arguments: &[&str], input: &str) -> io::Result<String> {
        let mut command = Command::new(program);
        self.network()?.enter(0, command.args(arguments))?;
        tool::finish(&mut command, input)
    }
}

fn failing(probes: &Probes) -> Vec<(usize, usize)> {
    probes.iter().filter(|(_, works)| !**works).map(|(pair, _)| *pair).collect()
}

fn cut(pairs: &[(usize, usize)], how: Cut) -> NetworkState {
    let mut links = NetworkState::default();
    pairs.iter().for_each(|(from, to)| links.cut(*from, *to, how));
    links
}

async fn network_rows(ground: &Ground) -> Vec<Row> {
    let both = [(0, 1), (1, 0)];
    let mut loss = NetworkState::default();
    both.iter().for_each(|pair| loss.between.entry(*pair).or_default().shape.loss = 1.0);
    let mut bandwidth = NetworkState::default();
    bandwidth.bandwidth.insert(0, 256_000);
    let isolate = |on| ["link", "set", "dev", "port1", "isolated", on];
    let isolated = async {
        let second = ["link", "set", "dev", "port2", "isolated", "on"];
        let switch = ground.run.switch();
        ground.network()?;
        tool::run("bridge", &[&["-n", &switch], &second[..]].concat())?;
        let tried = ground.fails_after("bridge", &isolate("on"), &isolate("off")).await;
        tool::run("bridge", &["-n", &switch, "link", "set", "dev", "port2", "isolated", "off"])?;
        tried
    };
    let netem = ["qdisc", "add", "dev", "eth0", "root", "netem", "delay", "1ms"];
    let queue = "*filter\n-A INPUT -p udp --dport 9 -j NFQUEUE --queue-num 1\nCOMMIT\n";
    vec![
        row("separate networks", "netns, veth, bridge", ground.fails(NetworkState::default(), &[])).await,
        row("cut, both directions", "iptables DROP", ground.fails(cut(&both, Cut::Drop), &both)).await,
        row("one-way cut", "iptables DROP on one side", ground.fails(cut(&both[..1], Cut::Drop), &both[..1])).await,
        row("cut with an answer", "iptables REJECT", ground.fails(cut(&both, Cut::Reject), &both)).await,
        row("cut at the switch", "bridge link isolated", isolated).await,
        row("cable pull", "ip link set down", async {
            ground.fails_after("ip", &["link", "set", "port1", "down"], &["link", "set", "port1", "up"]).await
        })
        .await,
        row("random loss", "iptables statistic", ground.fails(loss, &both)).await,
        row("bandwidth", "tc tbf", ground.fails(bandwidth, &[])).await,
        row("latency, jitter, reorder", "tc netem", async { ground.inside("tc", &netem, "").map(|_| "") }).await,
        row("latency, jitter, reorder, damage", "TAP switch", async {
            sys::open_tap(&ground.run.tap(0)).map(|_| "--net tap")
        })
        .await,
        row("queueing to user space", "iptables NFQUEUE", async {
            ground.inside("iptables-restore", &["--noflush", "--test"], queue).map(|_| "not used")
        })
        .await,
        row("kill sockets", "ss -K", kills_sockets(ground)).await,
        row("networks without root", "unshare -Urnm", async {
            tool::run("unshare", &["-Urnm", "true"]).map(|_| "not used as root")
        })
        .await,
    ]
}

async fn kills_sockets(ground: &Ground) -> Tried {
    let network = ground.network()?;
    let mut client = TcpStream::connect((network.address(0), PROBE_PORT))?;
    client.set_read_timeout(Some(FROZEN_WRITE_TIMEOUT))?;
    network.reset_connections(0).await?;
    let read = client.read(&mut [0]);
    must(
        !read.is_err_and(|error| matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)),
        "connections stay",
    )
}

async fn process_rows(ground: &Ground) -> Vec<Row> {
    let any = |paths: &'static [&'static str]| async move {
        let found = paths.iter().find(|path| is_writable(path));
        found.map_or_else(|| refuse(&format!("neither {} may be written", paths.join(" nor "))), |path| Ok(*path))
    };
    vec![
        row("pause", "SIGSTOP", async { stops() }).await,
        row(
            "pause of all threads at once",
            "freezer cgroup",
            any(&["/sys/fs/cgroup/freezer", "/sys/fs/cgroup/init.scope/cgroup.freeze"]),
        )
        .await,
        row("crash", "kill -9", async { Ok("") }).await,
        row("starved CPU", "cgroup CPU quota", any(&["/sys/fs/cgroup/cpu", "/sys/fs/cgroup/init.scope/cpu.max"])).await,
        row(
            "low memory",
            "cgroup memory limit",
            any(&["/sys/fs/cgroup/memory", "/sys/fs/cgroup/init.scope/memory.max"]),
        )
        .await,
        row("wall clock jump or drift", "preloaded library", async { fakes_time(ground) }).await,
        row("monotonic offset", "unshare -T --monotonic", async {
            tool::run("unshare", &["-T", "--monotonic", "1000", "true"]).map(|_| "fixed at the start")
        })
        .await,
        row("system-wide clock set", "settimeofday", async {
            refuse("never used: it moves every process of the host")
        })
        .await,
        row("slow or failing sync", "preloaded library", fails_syncs(ground)).await,
        row("the same, nothing to build", "strace --seccomp-bpf -e inject", async {
            let inject = ["-qq", "-f", "--seccomp-bpf", "-e", "inject=fdatasync:error=EIO", "true"];
            tool::run("strace", &inject).map(|_| "")
        })
        .await,
    ]
}

fn stops() -> Tried {
    use nix::sys::signal::{Signal, kill};
    let mut child = Command::new("sleep").arg("60").spawn()?;
    let pid = nix::unistd::Pid::from_raw(child.id() as i32);
    kill(pid, Signal::SIGSTOP)?;
    std::thread::sleep(Duration::from_millis(20));
    let status = fs::read_to_string(format!("/proc/{pid}/status"));
    child.kill()?;
    child.wait()?;
    must(status?.contains("State:\tT"), "it goes on")
}

fn fakes_time(ground: &Ground) -> Tried {
    let library = ground.run.directory().join("libwrongclock.so");
    let file = ground.run.directory().join("clock");
    tool::compile(clock::SOURCE, &library)?;
    fs::write(&file, "3600000 1000 0\n")?;
    let seconds = |command: &mut Command| {
        tool::finish(command.arg("+%s"), "").map(|text| text.trim().parse::<i64>().unwrap_or_default())
    };
    let before = seconds(&mut Command::new("date"))?;
    let shown = seconds(Command::new("date").env("LD_PRELOAD", &library).env("WRONG_CLOCK", &file))?;
    must((3600..3660).contains(&(shown - before)), "the clock is not moved")
}

async fn fails_syncs(ground: &Ground) -> Tried {
    if let Err(error) = &ground.library {
        return refuse(&error.to_string());
    }
    let disk = super::directory::DirectoryDisk::create(
        ground.run,
        &ground.run.directory(),
        2,
        ground.library.as_ref().ok().cloned(),
    )?;
    disk.set_fault(Some(DiskFault::FailNextSync)).await?;
    let mut command = Command::new("dd");
    command.args(["if=/dev/zero", "bs=512", "count=1", "conv=fdatasync"]);
    command.arg(format!("of={}", disk.directory().join("synced").display()));
    disk.enter(&mut command);
    let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status()?;
    must(!status.success() && !disk.fault_is_pending(), "the sync succeeds")
}

async fn disk_rows(ground: &Ground) -> Vec<Row> {
    let xfs = async {
        match &ground.xfs {
            Ok(disk) => loses_power(disk).await,
            Err(error) => refuse(&error.to_string()),
        }
    };
    vec![
        row("disk full", "ballast on an ext4 image", fills(ground)).await,
        row("disk stall", "FIFREEZE", stalls(ground)).await,
        row("disk read-only while in use", "trigger_fs_error", async {
            let image = ground.ext4()?.directory().parent().map(Path::to_owned).unwrap_or_default();
            let mounts = clean::mounts_with_devices(ground.run)?;
            let device = mounts.into_iter().find(|(_, at)| *at == image).map(|(device, _)| device).unwrap_or_default();
            must(Path::new("/sys/fs/ext4").join(device).join("trigger_fs_error").exists(), "ext4 has no trigger")
        })
        .await,
        row("EIO on write-back", "image on a small tmpfs", async {
            let at = ground.run.directory().join("small");
            fs::create_dir_all(&at)?;
            let at = at.display().to_string();
            tool::run("mount", &["-t", "tmpfs", "-o", "size=64k", "tmpfs", &at])?;
            tool::run("umount", &[&at]).map(|_| "not used")
        })
        .await,
        row("power loss, ext4", "EXT4_IOC_SHUTDOWN", async { loses_power(ground.ext4()?).await }).await,
        row("power loss, XFS", "XFS_IOC_GOINGDOWN", xfs).await,
        row("slow disk", "blkio throttle", async {
            let paths = ["/sys/fs/cgroup/blkio/blkio.throttle.write_iops_device", "/sys/fs/cgroup/init.scope/io.max"];
            must(paths.iter().any(|path| is_writable(path)), "no cgroup that may be written controls block devices")
        })
        .await,
        row("file systems of programs", "FUSE", async {
            File::options().read(true).write(true).open("/dev/fuse").map(|_| "not used")
        })
        .await,
        row("dm: flakey, error, delay", "device-mapper", async {
            File::options().read(true).write(true).open("/dev/mapper/control").map(|_| "not used")
        })
        .await,
    ]
}

fn write(path: &Path, sync: bool) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(&[1; 64 << 10])?;
    if sync { file.sync_all() } else { Ok(()) }
}

async fn fills(ground: &Ground) -> Tried {
    let disk = ground.ext4()?;
    disk.fill().await?;
    let written = write(&disk.directory().join("full"), true);
    disk.release().await?;
    must(written.is_err_and(|error| error.kind() == io::ErrorKind::StorageFull), "there is room left")
}

async fn stalls(ground: &Ground) -> Tried {
    let disk = ground.ext4()?;
    disk.freeze().await?;
    let path = disk.directory().join("still");
    let mut writing = tokio::task::spawn_blocking(move || write(&path, true));
    let waited = tokio::time::timeout(FROZEN_WRITE_TIMEOUT, &mut writing).await.is_err();
    disk.thaw().await?;
    if waited {
        writing.await.map_err(io::Error::other)??;
    }
    must(waited, "writes go on")
}

async fn loses_power(disk: &ImageDisk) -> Tried {
    let kept = disk.directory().join("kept");
    let lost = disk.directory().join("lost");
    write(&kept, true)?;
    File::open(disk.directory())?.sync_all()?;
    write(&lost, false)?;
    disk.power_off().await?;
    disk.power_on().await?;
    let whole = |path: &Path| fs::read(path).is_ok_and(|bytes| bytes == [1; 64 << 10]);
    must(whole(&kept), "what was synced is gone")?;
    must(!whole(&lost), "what was not synced is kept")
}
