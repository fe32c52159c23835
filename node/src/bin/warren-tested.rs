//! The `warren` program with the hooks that tests need.

fn main() -> std::process::ExitCode {
    warren::main()
}
