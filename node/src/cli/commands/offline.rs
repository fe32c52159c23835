//! Commands that need no node.

use super::{Command, Kind, Own, Secret, query};

/// How values are encrypted.
const CIPHER: &[&str] = &["cipher", "hash", "iterations"];

pub const COMMANDS: &[Command] = &[
    query("help", &["command?"], "", Kind::Own(Own::Help))
        .about("Lists the commands, or explains one")
        .example("version"),
    query("autocomplete", &["prefix?"], "", Kind::Own(Own::Autocomplete))
        .about("Lists the commands that start with a prefix")
        .example("list"),
    query("version", &[], "", Kind::Own(Own::Version))
        .about("Prints 4.3.0 without contacting a node; server_version asks a node"),
    query("check_config", &["file?"], "", Kind::Own(Own::CheckConfig))
        .check()
        .about("Validates a configuration file")
        .example("rabbitmq.conf"),
    query("hash_password", &["password<"], "Will hash password ****", Kind::Own(Own::HashPassword))
        .options(&["hashing-algorithm"])
        .about("Hashes a password for definitions or `--pre-hashed-password`")
        .example("'a password'"),
    query(
        "encrypt_conf_value",
        &["value", "passphrase<"],
        "Encrypting value to be used in rabbitmq.conf...",
        Kind::Own(Own::Secret(Secret::EncryptConfValue)),
    )
    .options(CIPHER)
    .about("Encrypts a value for the configuration file")
    .example("'a password' 'the passphrase'")
    .meanings(&[
        ("cipher", "Writes RabbitMQ's format, with `aes_128_cbc` (its default), `aes_192_cbc` or `aes_256_cbc`"),
        ("hash", "Writes RabbitMQ's format, with `sha224`, `sha256` (its default), `sha384` or `sha512`"),
        ("iterations", "Writes RabbitMQ's format, deriving the key in this many rounds (its default is 1)"),
    ]),
    query(
        "decrypt_conf_value",
        &["value", "passphrase<"],
        "Decrypting a rabbitmq.conf string value...",
        Kind::Own(Own::Secret(Secret::DecryptConfValue)),
    )
    .options(CIPHER)
    .about("Decrypts a value of the configuration file")
    .example("'encrypted:v2:...' 'the passphrase'"),
    query("encode", &["value", "passphrase<"], "Encrypting value ...", Kind::Own(Own::Secret(Secret::Encode)))
        .options(CIPHER)
        .about("Encrypts a value in RabbitMQ's Erlang term format")
        .example(r#"'<<"a password">>' 'the passphrase'"#),
    query("decode", &["value", "passphrase<"], "Decrypting value...", Kind::Own(Own::Secret(Secret::Decode)))
        .options(CIPHER)
        .about("Decrypts a value in RabbitMQ's Erlang term format")
        .example(r#"'{encrypted,<<"...">>}' 'the passphrase'"#),
];
