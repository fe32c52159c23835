//! Makes room among the stored drops without letting one queue displace the entries of another.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::history::Entry;

/// Returns the content of a segment of at most `max_bytes`. `entries` are ordered newest first.
pub fn compact(entries: Vec<Entry>, max_bytes: usize) -> String {
    let ranks = ranks(entries.iter().map(series));
    let mut bytes_by_rank = vec![0; entries.len()];
    for (entry, rank) in entries.iter().zip(ranks) {
        bytes_by_rank[rank] += line(entry).len();
    }

    // Every series may keep the same number of entries, so only the longest ones lose detail. A tenth of the room is
    // left for the counts, which get longer as they are added up.
    let kept = fitting(bytes_by_rank, max_bytes / 10 * 9).max(1);
    evict(&merge(entries, kept), max_bytes)
}

/// Keeps the newest `kept` entries of each series, and adds the older ones to the oldest of those.
fn merge(entries: Vec<Entry>, kept: usize) -> Vec<Entry> {
    let messages = |entry: &Entry| entry.details.get("messages").and_then(Value::as_u64).unwrap_or(0);
    let mut merged = Vec::<Entry>::new();
    let mut positions = BTreeMap::<_, Vec<usize>>::new();
    for mut entry in entries {
        let positions = positions.entry(series(&entry)).or_default();
        if let Some(&oldest) = positions.get(kept - 1) {
            let sum = messages(&merged[oldest]).saturating_add(messages(&entry));
            merged[oldest].details.insert("messages".to_owned(), sum.into());
            merged[oldest].details.extend(entry.details.remove_entry("first_at"));
        } else {
            positions.push(merged.len());
            merged.push(entry);
        }
    }
    merged
}

/// Writes the entries that fit, oldest first. If there are too many queues, temporary ones go first, and then the
/// oldest entries of the virtual hosts that have the most.
fn evict(entries: &[Entry], max_bytes: usize) -> String {
    let is_temporary = |entry: &Entry| entry.details.contains_key("temporary");
    let lines: Vec<String> = entries.iter().map(line).collect();
    let ranks = ranks(entries.iter().map(|entry| (&entry.vhost, is_temporary(entry))));

    let mut kept: Vec<usize> = (0..entries.len()).collect();
    kept.sort_by_key(|at| (is_temporary(&entries[*at]), ranks[*at]));
    kept.truncate(fitting(kept.iter().map(|at| lines[*at].len()), max_bytes));
    kept.sort_unstable();
    kept.into_iter().rev().map(|at| lines[at].as_str()).collect()
}

fn series(entry: &Entry) -> [Option<String>; 3] {
    [entry.vhost.clone(), entry.name.clone(), entry.details.get("reason").map(Value::to_string)]
}

fn line(entry: &Entry) -> String {
    serde_json::to_string(entry).unwrap_or_default() + "\n"
}

/// For each key, the number of equal keys before it.
fn ranks<K: Ord>(keys: impl Iterator<Item = K>) -> Vec<usize> {
    let mut latest = BTreeMap::new();
    keys.map(|key| *latest.entry(key).and_modify(|rank| *rank += 1).or_insert(0)).collect()
}

/// How many of the first `sizes` fit into `max_bytes` together.
fn fitting(sizes: impl IntoIterator<Item = usize>, max_bytes: usize) -> usize {
    let mut bytes = 0;
    let fits = |size: &usize| {
        bytes += size;
        bytes <= max_bytes
    };
    sizes.into_iter().take_while(fits).count()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const MAX_BYTES: usize = 8000;

    fn entry(vhost: &str, name: &str, first_at: u64) -> Entry {
        let details = serde_json::from_value(json!({"reason": "maxlen", "messages": 2, "first_at": first_at})).unwrap();
        Entry { vhost: Some(vhost.to_owned()), name: Some(name.to_owned()), details, ..Entry::default() }
    }

    /// Takes and returns entries oldest first.
    fn compacted(entries: impl DoubleEndedIterator<Item = Entry>) -> Vec<Value> {
        let text = compact(entries.rev().collect(), MAX_BYTES);
        assert!(text.len() <= MAX_BYTES);
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[test]
    fn a_queue_that_drops_all_day_loses_only_its_own_detail() {
        let rare = [entry("/", "refunds", 0), entry("/", "refunds", 1)];
        let kept = compacted(rare.clone().into_iter().chain((2..1002).map(|at| entry("/", "ticks", at))));

        assert_eq!(kept[..2], rare.map(|entry| json!(entry)));
        assert_eq!(kept[2]["details"]["first_at"], 2);
        assert_eq!(kept[2..].iter().filter_map(|entry| entry["details"]["messages"].as_u64()).sum::<u64>(), 2000);
    }

    #[test]
    fn temporary_queues_and_other_virtual_hosts_displace_no_queue() {
        let crowd = (0..500).flat_map(|number| {
            let mut temporary = entry("/", &format!("reply{number}"), number);
            temporary.details.insert("temporary".to_owned(), true.into());
            [temporary, entry("other", &format!("q{number}"), number)]
        });
        let kept = compacted([entry("/", "refunds", 0)].into_iter().chain(crowd));
        assert_eq!([&kept[0]["name"], &kept[kept.len() - 1]["name"]], ["refunds", "q499"]);
    }
}
