//! Compares the settings that a queue should have with those at the end of its log, and appends the difference.
//!
//! All members therefore switch at the same message, whatever their own metadata says.

use warren_cluster::metadata::Authority;
use warren_metastore::records::QueueKind;
use warren_policy::QuorumSettings;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, MachineVersion, Reference};
use warren_queues::quorum::{
    ClassicRules, Command, Config, Deduplication, EncodeError, Encoder, Features, MV10, Mirroring, Operation, Options,
    PriorityMode,
};
use warren_raft::defect::Defect;
use warren_raft::machine::GroupCx;

use super::{CONFIGURE_MS, RECHECK_MS};
use crate::queue::group::QuorumMachine;
use crate::queue::group::replica::Replica;
use crate::queue::group::requests::append;
use crate::queue::metadata_wait::MetadataWait;

/// A part of a queue's settings that has a log command of its own.
#[derive(Debug)]
enum Setting {
    Config(Config),
    PriorityMode(PriorityMode),
    /// `None` makes a mirrored queue a quorum queue.
    Rules(Option<ClassicRules>),
    Features(Features),
    Options(Options),
}

impl Setting {
    fn operation(&self) -> Operation {
        match self {
            Setting::Config(config) => Operation::Command(Command::UpdateConfig(config.clone())),
            Setting::PriorityMode(mode) => Operation::Command(Command::SetPriorityMode(*mode)),
            Setting::Rules(rules) => Operation::Mirroring(Mirroring::SetRules(*rules)),
            Setting::Features(features) => Operation::SetFeatures(*features),
            Setting::Options(options) => Operation::SetOptions(*options),
        }
    }
}

/// The settings that this leader appended last. They reach the queue's state only when their entries are applied.
#[derive(Default)]
struct Appended {
    config: Option<Config>,
    features: Option<Features>,
    options: Option<Options>,
}

#[derive(Default)]
pub(in crate::queue::group) struct SettingsSync {
    appended: Appended,
    /// When the settings are compared next; 0 means before the next request.
    due_at: u64,
    is_unknown: bool,
    /// The machine version at the last comparison. It decides the queue's defaults.
    version: Option<MachineVersion>,
    metadata_wait: MetadataWait,
}

impl SettingsSync {
    pub fn due_at(&self) -> u64 {
        self.due_at
    }

    /// Whether the settings must be compared before the next request.
    pub fn is_urgent(&self) -> bool {
        self.due_at == 0
    }

    /// Whether the group's machine version has risen since the last comparison.
    pub fn is_outdated(&self, out: &BatchBuilder) -> bool {
        self.version.is_some_and(|version| version < out.effective())
    }

    /// Whether the wait for the metadata has advanced since the last check. The leader must then update its settings
    /// first, so that no request is subject to a limit that was lifted during the wait.
    pub fn poll_wait(&mut self, replica: &Replica, cx: &GroupCx<'_>) -> bool {
        self.metadata_wait.has_advanced(&replica.context, cx)
    }

    /// Whether the last comparison lacked the policies, since this node had not caught up with the metadata.
    pub fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    /// Has the settings compared before the next request.
    fn compare_soon(&mut self) {
        self.due_at = 0;
    }

    /// A batch was refused, so what was appended may never commit.
    pub fn forget_appended(&mut self) {
        self.appended = Appended::default();
        self.compare_soon();
    }

    pub fn appended_config(&self) -> Option<&Config> {
        self.appended.config.as_ref()
    }

    /// The features at the end of the log.
    pub fn features(&self, replica: &Replica) -> Features {
        self.appended.features.unwrap_or_else(|| replica.queue.features())
    }

    /// The options at the end of the log.
    fn options(&self, replica: &Replica) -> Options {
        self.appended.options.unwrap_or_else(|| replica.queue.options())
    }

    /// Appends each setting that the queue should have and lacks.
    pub fn sync(&mut self, replica: &Replica, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        let authority = self.metadata_wait.check(&replica.context, cx);
        // A new log has no settings to undo, and its first message must meet the policies.
        let is_current = authority == Authority::Decide || is_new(replica);
        let known = if is_current { replica.context.metadata.settings(cx.group) } else { None };
        self.is_unknown = known.is_none();
        self.due_at = cx.now_ms + if self.is_unknown { RECHECK_MS } else { CONFIGURE_MS };
        self.version = Some(out.effective());
        for setting in self.wanted(replica, known, out.effective()) {
            self.propose(replica, setting, out, cx);
        }

        // An idle queue would otherwise get no command that moves these letters, lifts its outbox's limit, or sets the
        // timer of a sweep.
        let has_outdated_limit = replica.is_outbox_near_its_limit() && out.effective() >= MV10;
        if replica.has_letters_outside_outbox() || has_outdated_limit || replica.queue.awaits_sweep(out.effective()) {
            append(&Command::Continue, out);
        }
    }

    /// Appends only the features, ahead of the state that a handover imports.
    pub fn sync_features(&mut self, replica: &Replica, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        let features = self.wanted_features(replica, replica.context.metadata.settings(cx.group).as_ref());
        self.propose(replica, Setting::Features(features), out, cx);
    }

    /// Evicts all but `keep` keys, by lowering the queue's limit and raising it again. That needs no command of its own.
    pub fn evict_keys(&mut self, replica: &Replica, keep: u64, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        let latest = self.features(replica);
        if let Some(deduplication) = latest.deduplication
            && replica.queue.gate_counts().keys > keep
        {
            let lowered = Deduplication { max_keys: keep, ..deduplication };
            self.append(Setting::Features(Features { deduplication: Some(lowered), ..latest }), out, cx);
            self.append(Setting::Features(latest), out, cx);
        }
    }

    /// The settings that the queue should have, in the order in which they must be appended.
    ///
    /// `known` is `None` while this node is starting and lacks the policies. The leader then gives a new queue the
    /// settings from its arguments, and must not undo what policies have set.
    fn wanted(&self, replica: &Replica, known: Option<QuorumSettings>, version: MachineVersion) -> Vec<Setting> {
        let mut wanted = Vec::new();

        // Only a quorum queue gets a priority mode. A mirrored queue's priorities are part of its classic rules.
        if replica.kind() == QueueKind::Quorum {
            wanted.push(Setting::PriorityMode(replica.declared.priority_mode));
        } else if let Some(known) = &known {
            wanted.push(Setting::Rules(known.classic_rules));
        } else if let Some(mirror) = &replica.mirror
            && replica.queue.custody().is_none()
        {
            wanted.push(Setting::Config(Config::mirrored(mirror.declared())));
            wanted.push(Setting::Rules(Some(ClassicRules::new(mirror.declared(), false))));
        }
        wanted.push(Setting::Features(self.wanted_features(replica, known.as_ref())));

        // The overflow `reject-publish-dlx` is stored as the option `dead_letters_rejected` together with `drop-head`
        // in the configuration. Without the option, that configuration would drop messages. So switch the option on
        // before changing the configuration, and off after.
        let options = self.wanted_options(replica, known.as_ref());
        let config = known.map(|known| Setting::Config(known.config.at_version(version)));
        if options.dead_letters_rejected {
            wanted.push(Setting::Options(options));
            wanted.extend(config);
        } else {
            wanted.extend(config);
            wanted.push(Setting::Options(options));
        }
        wanted
    }

    fn wanted_features(&self, replica: &Replica, known: Option<&QuorumSettings>) -> Features {
        let latest = self.features(replica);
        let wanted =
            known.map_or_else(|| or_declared(replica, latest, replica.declared.features), |known| known.features);
        // Keep the higher pause epoch, so that outdated metadata cannot undo a pause or a resumption.
        Features { pause: wanted.pause.max(latest.pause), ..wanted }
    }

    fn wanted_options(&self, replica: &Replica, known: Option<&QuorumSettings>) -> Options {
        let Some(known) = known else { return or_declared(replica, self.options(replica), replica.declared.options) };
        let mut options = known.options;
        options.requeues_to_back = replica.context.requeues_to_back
            && known.config.delivery_limit.is_none()
            && !known.config.keeps_poison
            && replica.kind() == QueueKind::Quorum;
        options
    }

    /// Appends a setting, unless the queue has it.
    fn propose(&mut self, replica: &Replica, setting: Setting, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if !self.is_set(replica, &setting) {
            self.append(setting, out, cx);
        }
    }

    fn is_set(&self, replica: &Replica, setting: &Setting) -> bool {
        let queue = &replica.queue;
        match setting {
            Setting::Config(config) => config == self.appended_config().unwrap_or(queue.config()),
            Setting::PriorityMode(mode) => *mode == queue.priority_mode(),
            Setting::Rules(rules) => *rules == queue.classic_rules() && queue.custody().is_some(),
            Setting::Features(features) => *features == self.features(replica),
            Setting::Options(options) => *options == self.options(replica),
        }
    }

    fn append(&mut self, setting: Setting, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        match Encoder::for_group(out.effective()).encode_operation(&setting.operation(), out) {
            Ok(_) => tracing::debug!(group = %cx.group, ?setting, "appended queue setting"),
            Err(EncodeError::BatchFull) => return self.compare_soon(),
            Err(error) => {
                tracing::debug!(group = %cx.group, ?setting, %error, "failed to append queue setting");
                return;
            }
        }

        match setting {
            Setting::Config(config) => self.appended.config = Some(config),
            Setting::Features(features) => self.appended.features = Some(features),
            Setting::Options(options) => self.appended.options = Some(options),
            // Do not remember these two as appended, but compare them with the applied state. The queue may refuse
            // rules, and appending either twice is harmless.
            Setting::PriorityMode(_) | Setting::Rules(_) => {}
        }
    }
}

impl QuorumMachine {
    /// Whether the queue has applied all settings in this node's metadata.
    pub(in crate::queue) fn is_configured(&self, group: GroupId) -> bool {
        let Some(known) = self.replica.context.metadata.settings(group) else { return false };
        let version = self.leader.as_ref().and_then(|leader| leader.settings.version);
        let version = version.unwrap_or_else(|| self.replica.context.newest_allowed());

        // With nothing appended, settings are compared with the applied state.
        let applied = SettingsSync::default();
        let wanted = applied.wanted(&self.replica, Some(known), version);
        wanted.iter().all(|setting| applied.is_set(&self.replica, setting))
    }
}

/// Whether the queue has applied no command yet. Its first batch carries its settings, ahead of any publish.
fn is_new(replica: &Replica) -> bool {
    replica.queue.applied() == Reference::default()
}

/// What the log has, or what the founding arguments say if the log is new. Later on, a default value can mean that an
/// argument was removed.
fn or_declared<T: Default + PartialEq>(replica: &Replica, latest: T, declared: T) -> T {
    let may_be_unset = is_new(replica) || Defect::ReviveArguments.is_injected();
    if may_be_unset && latest == T::default() { declared } else { latest }
}
