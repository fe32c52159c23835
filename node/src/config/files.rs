//! Finds and reads the configuration files.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::environment::Environment;
use super::syntax::{self, Assignment, Line};
use super::{Origin, Overrides, Problem};

/// Largest configuration file that is read.
const MAX_FILE: u64 = 8 << 20;
/// Bounds what includes can multiply to.
const MAX_FILES: usize = 1000;

/// A node's configuration files and their content.
#[derive(Debug, Default)]
pub struct Files {
    /// The files that were read, in order.
    pub paths: Vec<PathBuf>,
    /// Their settings, in order.
    pub assignments: Vec<Assignment>,
    /// Where `enabled_plugins` is looked for.
    pub directories: Vec<PathBuf>,
    /// The chain of files that are being included.
    including: Vec<PathBuf>,
}

impl Files {
    /// Reads the main file, then the `conf.d` directories. `etc` is `/etc`.
    pub fn load(
        etc: &Path,
        overrides: &Overrides,
        environment: &Environment<'_>,
        problems: &mut Vec<Problem>,
    ) -> Files {
        let (main, rabbitmq) = locate(etc, overrides, environment);
        let mut files = Files::default();
        let system = [overrides.config.is_none().then(|| etc.join("warren")), rabbitmq];
        if let Some(main) = &main {
            files.directories.extend(main.parent().map(Path::to_owned));
            files.add(main, environment, problems);
        }
        let more = match environment.value("CONFIG_FILES") {
            Some(pattern) => vec![PathBuf::from(pattern)],
            None => system.iter().rev().flatten().map(|directory| directory.join("conf.d")).collect(),
        };
        for pattern in more.iter().filter(|pattern| is_glob(pattern) || may_exist(pattern)) {
            files.add_all(pattern, environment, problems);
        }
        files.directories.extend(system.into_iter().flatten());
        files
    }

    fn add_all(&mut self, pattern: &Path, environment: &Environment<'_>, problems: &mut Vec<Problem>) {
        match expand(pattern) {
            Ok(paths) => paths.iter().for_each(|path| self.add(path, environment, problems)),
            Err(error) => problems.push(Problem::new(Origin::File(pattern.to_owned()), error.to_string())),
        }
    }

    fn add(&mut self, path: &Path, environment: &Environment<'_>, problems: &mut Vec<Problem>) {
        let text = match self.enter(path) {
            Ok(text) => text,
            Err(why) => return problems.push(Problem::new(Origin::File(path.to_owned()), why)),
        };
        let directory = path.parent().unwrap_or(path);
        for (index, line) in text.lines().enumerate() {
            let origin = Origin::line(path, index + 1);
            let parsed = syntax::parse_line(line, &|name| self.substitute(name, directory, environment));
            match parsed {
                Ok(Line::Blank) => {}
                Ok(Line::Setting(key, value)) => self.assignments.push(Assignment { key, value, origin }),
                Ok(Line::Include(pattern)) => self.add_all(&directory.join(pattern), environment, problems),
                Err(why) => problems.push(Problem::new(origin, why)),
            }
        }
        self.including.pop();
    }

    /// Reads a file and puts it on the chain of includes.
    fn enter(&mut self, path: &Path) -> Result<String, String> {
        if !may_exist(path) {
            return Err(format!("there is no file `{}`", path.display()));
        }
        if path.extension().is_some_and(|extension| extension == "config") {
            return Err(super::unread_files::ERLANG_TERMS.to_owned());
        }
        let canonical = path.canonicalize().map_err(|error| error.to_string())?;
        if self.including.contains(&canonical) {
            return Err("includes itself".to_owned());
        }
        if self.paths.len() == MAX_FILES {
            return Err(format!("more than {MAX_FILES} configuration files"));
        }
        let text = read(path)?;
        self.including.push(canonical);
        self.paths.push(path.to_owned());
        Ok(text)
    }

    /// The value of `$(name)`: a file's content after `<`, else a variable or an earlier key.
    fn substitute(&self, name: &str, directory: &Path, environment: &Environment<'_>) -> Result<String, String> {
        if let Some(file) = name.strip_prefix('<').map(str::trim) {
            let text = read(&directory.join(file)).map_err(|why| format!("cannot read `{file}`: {why}"))?;
            return Ok(text.trim().to_owned());
        }
        let earlier = || self.assignments.iter().rfind(|earlier| earlier.name() == name);
        let value = environment.raw(name).or_else(|| earlier().map(|earlier| earlier.value.clone()));
        value.ok_or_else(|| format!("environment variable `{name}` is not set"))
    }
}

/// The main file, and RabbitMQ's configuration directory unless the node has a file of its own.
pub fn locate(etc: &Path, overrides: &Overrides, environment: &Environment<'_>) -> (Option<PathBuf>, Option<PathBuf>) {
    let (warren, rabbitmq) = (etc.join("warren"), etc.join("rabbitmq"));
    let given = overrides.config.clone().or_else(|| environment.value("CONFIG_FILE").map(PathBuf::from));
    let defaults = [warren.join("warren.conf"), rabbitmq.join("rabbitmq.conf")];
    let main = given.map(with_extension).or_else(|| defaults.iter().find(|path| may_exist(path)).cloned());
    // The system's directories must not leak into a node that was started with its own file.
    let is_own = overrides.config.is_some()
        || environment.raw("WARREN_CONFIG_FILE").is_some_and(|path| !path.is_empty())
        || main.as_ref() == defaults.first();
    (main, (!is_own).then_some(rabbitmq))
}

/// Also true of a dangling link or behind a directory that cannot be searched: skipping those would start the node
/// with the defaults.
pub fn may_exist(path: &Path) -> bool {
    !path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// RabbitMQ lets the extension be left out.
fn with_extension(path: PathBuf) -> PathBuf {
    let with = path.with_added_extension("conf");
    if !path.is_file() && with.is_file() { with } else { path }
}

fn is_glob(path: &Path) -> bool {
    path.to_string_lossy().contains('*')
}

/// A file, the `*.conf` files of a directory, or those that match a pattern, sorted.
fn expand(path: &Path) -> io::Result<Vec<PathBuf>> {
    let pattern = if path.is_dir() { path.join("*.conf") } else { path.to_owned() };
    if !is_glob(&pattern) {
        return Ok(vec![pattern]);
    }
    let literals: Vec<String> = pattern.to_string_lossy().split('*').map(glob::Pattern::escape).collect();
    let found = glob::glob(&literals.join("*")).map_err(io::Error::other)?;
    found
        .filter(|path| !path.as_ref().is_ok_and(|path| path.is_dir()))
        .map(|path| path.map_err(io::Error::other))
        .collect()
}

/// A file's text with line feeds as line ends. Bytes that are not UTF-8 become U+FFFD, which only comments may hold.
pub fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path);
    file.and_then(|file| file.take(MAX_FILE + 1).read_to_end(&mut bytes)).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > MAX_FILE {
        return Err(format!("larger than {MAX_FILE} bytes"));
    }
    let bytes = crate::encoding::to_utf8(bytes).map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

/// Erlang terms without their comments.
pub fn read_terms(path: &Path) -> Result<String, String> {
    Ok(read(path)?.lines().filter_map(|line| line.split('%').next()).collect::<Vec<_>>().join(" "))
}
