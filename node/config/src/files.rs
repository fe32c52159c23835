//! Finds and reads the configuration files.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::Overrides;
use super::environment::Environment;
use super::erlang::{self, Setting};
use super::problem::{Origin, Problem};
use super::syntax::{self, Assignment, Line, SyntaxError};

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
    /// The settings of those that hold Erlang terms, in order.
    pub terms: Vec<Setting>,
    /// Where `enabled_plugins` is looked for, in order.
    pub directories: Vec<PathBuf>,
    /// Where it is created.
    pub home: PathBuf,
    /// The chain of files that are being included.
    including: Vec<PathBuf>,
}

/// Why a file cannot become part of the configuration.
#[derive(Debug, thiserror::Error)]
enum IncludeError {
    #[error("there is no file `{}`", path.display())]
    Missing { path: PathBuf },
    #[error("includes itself")]
    Cycle,
    #[error("more than {MAX_FILES} configuration files")]
    TooMany,
    #[error(transparent)]
    Unreadable(#[from] io::Error),
}

impl Files {
    /// Reads the main file, then the `conf.d` directories, then the files of Erlang terms. `etc` is `/etc`.
    pub fn load(
        etc: &Path,
        overrides: &Overrides,
        environment: &Environment<'_>,
        problems: &mut Vec<Problem>,
    ) -> Files {
        let (main, rabbitmq) = locate(etc, overrides, environment);
        let mut files = Files::default();
        let system = [overrides.config.is_none().then(|| etc.join("warren")), rabbitmq.clone()];
        if let Some(main) = &main {
            files.add(main, environment, problems);
        }
        let main_has_lines = !files.assignments.is_empty();
        let main_has_terms = !files.terms.is_empty();
        let more = match environment.value("CONFIG_FILES") {
            Some(pattern) => vec![PathBuf::from(pattern)],
            None => system.iter().rev().flatten().map(|directory| directory.join("conf.d")).collect(),
        };
        for pattern in more.iter().filter(|pattern| is_glob(pattern) || may_exist(pattern)) {
            files.add_all(pattern, environment, problems);
        }
        // RabbitMQ prefers NAME.config to NAME.conf, and reads no advanced.config beside it.
        let stem = given(overrides, environment).or_else(|| Some(rabbitmq.as_ref()?.join("rabbitmq")));
        let classic = stem.filter(|stem| !stem.is_file()).map(|stem| stem.with_added_extension("config"));
        if let Some(classic) = classic.as_ref().filter(|path| may_exist(path) && main.as_ref() != Some(*path)) {
            files.add(classic, environment, problems);
        }
        let classic_terms = files.terms.len();
        let advanced = environment.value("ADVANCED_CONFIG_FILE").map(PathBuf::from);
        let advanced = advanced.or_else(|| Some(rabbitmq.as_ref()?.join("advanced.config")));
        let mut candidates = advanced.into_iter().flat_map(|path| [path.clone(), path.with_added_extension("config")]);
        if let Some(advanced) = candidates.find(|path| may_exist(path)).filter(|path| !files.paths.contains(path)) {
            files.add(&advanced, environment, problems);
        }
        let classic = if main_has_terms && !main_has_lines { main.clone() } else { classic };
        if let Some(classic) = classic.filter(|path| may_exist(path) && classic_terms > 0)
            && (main_has_lines || files.terms.len() > classic_terms)
        {
            let why = "RabbitMQ reads this file instead of rabbitmq.conf and advanced.config, which have settings too: \
                       keep one or the other";
            problems.push(Problem::new(Origin::File(classic), why));
        }
        // Search RabbitMQ's directory first. A plugin list that is mounted there must win over one that `warren
        // plugins` wrote while the image was built.
        let beside_main = main.as_deref().and_then(Path::parent).map(Path::to_owned);
        files.home = beside_main.clone().unwrap_or_else(|| etc.join("warren"));
        let [warren, _] = system;
        files.directories = [rabbitmq, beside_main, warren].into_iter().flatten().collect();
        files
    }

    fn add_all(&mut self, pattern: &Path, environment: &Environment<'_>, problems: &mut Vec<Problem>) {
        match expand(pattern) {
            Ok(paths) => paths.iter().for_each(|path| self.add(path, environment, problems)),
            Err(error) => problems.push(Problem::new(Origin::File(pattern.to_owned()), error.to_string())),
        }
    }

    /// Reads one more file.
    pub fn add(&mut self, path: &Path, environment: &Environment<'_>, problems: &mut Vec<Problem>) {
        let text = match self.enter(path) {
            Ok(text) => text,
            Err(why) => return problems.push(Problem::new(Origin::File(path.to_owned()), why)),
        };
        if erlang::is_terms(path, &text) {
            match erlang::parse_file(path, &text) {
                Ok(settings) => self.terms.extend(settings),
                Err(problem) => problems.push(problem),
            }
            self.including.pop();
            return;
        }
        let directory = path.parent().unwrap_or(path);
        for (number, line) in syntax::lines(&text) {
            let origin = Origin::line(path, number);
            let parsed = syntax::parse_line(&line, &|name| self.substitute(name, directory, environment));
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
    fn enter(&mut self, path: &Path) -> Result<String, IncludeError> {
        if !may_exist(path) {
            return Err(IncludeError::Missing { path: path.to_owned() });
        }
        let canonical = path.canonicalize()?;
        if self.including.contains(&canonical) {
            return Err(IncludeError::Cycle);
        }
        if self.paths.len() == MAX_FILES {
            return Err(IncludeError::TooMany);
        }
        let text = read(path)?;
        self.including.push(canonical);
        self.paths.push(path.to_owned());
        Ok(text)
    }

    /// The value of `$(name)`: a file's content after `<`, else a variable or an earlier key.
    fn substitute(&self, name: &str, directory: &Path, environment: &Environment<'_>) -> Result<String, SyntaxError> {
        if let Some(file) = name.strip_prefix('<').map(str::trim) {
            let text = read(&directory.join(file))
                .map_err(|source| SyntaxError::UnreadableFile { file: file.to_owned(), source })?;
            return Ok(text.trim().to_owned());
        }
        let earlier = || self.assignments.iter().rfind(|earlier| earlier.name() == name);
        let value = environment.raw(name).or_else(|| earlier().map(|earlier| earlier.value.clone()));
        value.ok_or_else(|| SyntaxError::UnsetVariable { name: name.to_owned() })
    }
}

/// The main file, and RabbitMQ's configuration directory unless the node has a file of its own.
pub fn locate(etc: &Path, overrides: &Overrides, environment: &Environment<'_>) -> (Option<PathBuf>, Option<PathBuf>) {
    let warren = etc.join("warren");
    let rabbitmq = etc.join("rabbitmq");
    let defaults = [warren.join("warren.conf"), rabbitmq.join("rabbitmq.conf")];
    let main = given(overrides, environment)
        .map(with_extension)
        .or_else(|| defaults.iter().find(|path| may_exist(path)).cloned());
    // Ignore RabbitMQ's system directory if the node has a Warren configuration file, so that unrelated settings are
    // not mixed in.
    let is_own = overrides.config.is_some()
        || environment.raw("WARREN_CONFIG_FILE").is_some_and(|path| !path.is_empty())
        || main.as_ref() == defaults.first();
    (main, (!is_own).then_some(rabbitmq))
}

fn given(overrides: &Overrides, environment: &Environment<'_>) -> Option<PathBuf> {
    overrides.config.clone().or_else(|| environment.value("CONFIG_FILE").map(PathBuf::from))
}

/// Also true of a dangling link or behind a directory that cannot be searched: skipping those would start the node
/// with the defaults.
pub fn may_exist(path: &Path) -> bool {
    !path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// RabbitMQ lets the extension be left out.
fn with_extension(path: PathBuf) -> PathBuf {
    let with = ["conf", "config"].map(|extension| path.with_added_extension(extension));
    with.into_iter().find(|with| !path.is_file() && with.is_file()).unwrap_or(path)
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
pub fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path);
    file.and_then(|file| file.take(MAX_FILE + 1).read_to_end(&mut bytes))?;
    if bytes.len() as u64 > MAX_FILE {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("larger than {MAX_FILE} bytes")));
    }
    Ok(crate::encoding::to_string_lossy(&bytes)?.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Erlang terms without their comments.
pub fn read_terms(path: &Path) -> io::Result<String> {
    Ok(read(path)?.lines().filter_map(|line| line.split('%').next()).collect::<Vec<_>>().join(" "))
}
