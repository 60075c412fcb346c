//! The `tidelog` binary.

#![forbid(unsafe_code)]

fn main() -> std::process::ExitCode {
    tidelog::main()
}
