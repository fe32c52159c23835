use super::Filter;
use crate::amqp10::{Encoded, Sections, Value};

fn matches(filter: &Filter) -> bool {
    let properties = Encoded::map(|map| {
        map.entry("n", 10_u32);
        map.entry("s", "caf\u{e9}_'1");
        map.entry("a]b", true);
    });
    let mut message = Sections::default();
    message.application_properties = properties.as_map();
    filter.matches(&message, 5000)
}

#[test]
fn sql_has_three_truth_values() {
    let cases = [
        (Some(true), "n = 10.0; 1 + 2 * 3 = 7; n / 4 = 2.5; n % 4 = 2; -n < 1.0E-3; h.priority = 4; [a]]b]; n <> 'x'"),
        (Some(true), "s LIKE 'caf_!_''%' ESCAPE '!'; a.n IN (1, 5 + 5); p.subject IS NULL; UTC() = 5000; x OR TRUE"),
        (Some(false), "n = 'x'; n > 'x'; TRUE > FALSE; s LIKE 'c.%'; n NOT IN (10); x AND FALSE; 0x41 <> 'A'"),
        (None, "x = 1; n / 0 = 1; 1.5 % 1 = 0; n LIKE '1%'; x IN (1); n; x OR FALSE; s + 1 = 1"),
        (
            Some(true),
            "n != 9; n <= 10; n >= 10; n > 9.5; (1 + 2) * 3 = 9; 8 - 2 - 1 = 5; 8 / 2 / 2 = 2; +n = 10; 'a' < 'b'",
        ),
        (
            Some(true),
            "TRUE OR x; TRUE OR TRUE AND FALSE; NOT n = 9; n IS NOT NULL; x IS NULL; TRUE <> FALSE; \"a\" = 'a'",
        ),
        (
            Some(true),
            "s LIKE '%'; s LIKE 'c%'; s LIKE '%1'; s LIKE 'c%1'; s LIKE '%\u{e9}%'; s LIKE '_______'; s NOT LIKE 'c'",
        ),
        (Some(true), "'%' LIKE '!%' ESCAPE '!'; '' LIKE '%'; 'b' IN ('a', 'b'); application_properties.n = [n]"),
        (Some(false), "n < 10; n <> 10; FALSE AND x; NOT FALSE AND FALSE; n IS NULL; n IN ('10'); header.priority = 0"),
        (
            Some(false),
            "s LIKE 'C%'; s LIKE '________'; 'a' LIKE 'a%a'; 'a' LIKE '!%' ESCAPE '!'; '' LIKE '_'; 'a' = 'A'",
        ),
        (
            None,
            "n % 0 = 0; n / 0.0 = 1; x = x; x <> 1; x < 1; -x = 1; x * 0 = 0; x AND TRUE; TRUE AND x; FALSE OR x; N = 10",
        ),
        (None, "x LIKE '%'; x NOT LIKE '%'; x NOT IN (1); s AND TRUE; properties.subject = ''"),
    ];
    for (truth, texts) in cases {
        for text in texts.split("; ") {
            assert_eq!(matches(&Filter::sql(text).unwrap()), truth == Some(true), "{text}");
            assert_eq!(matches(&Filter::sql(&format!("NOT ({text})")).unwrap()), truth == Some(false), "{text}");
        }
    }
}

#[test]
fn invalid_sql_is_refused() {
    let texts =
        ";1 < 2 < 3;a and b;date = 1;1. = 1;1E3 = 1;0xA = s;h.ttl = 1;m.x = 1;1 IS NULL;'a;s LIKE 'a' ESCAPE 'ab'";
    for text in texts.split(';').chain([&*"(".repeat(200), &*("NOT ".repeat(200) + "a")]) {
        assert!(Filter::sql(text).is_err(), "{text}");
    }
}

#[test]
fn property_filters_have_modifiers_and_compare_numbers_across_types() {
    let outcome = |name: &str, value: Value<'_>| {
        Filter::application_properties(Encoded::map(|map| map.entry(name, value)).as_map()).ok().as_ref().map(matches)
    };
    for (text, expected) in [("&p:caf", Some(true)), ("&s:1", Some(true)), ("&&s:1", Some(false)), ("&x", None)] {
        assert_eq!(outcome("s", Value::String(text.as_bytes())), expected);
    }
    assert_eq!(outcome("n", Value::Double(10.0)), Some(true));
    assert_eq!([outcome("n", Value::Null), outcome("x", Value::Null)], [Some(true), Some(false)]);
    assert!(Filter::properties(Encoded::map(|map| map.entry("group-id", 1_u32)).as_map()).is_err());
}
