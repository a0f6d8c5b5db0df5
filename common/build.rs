//! Refuses to build for any system but Linux. The journal relies on `O_DSYNC` flushing the drive's cache,
//! which macOS does not do.

#[allow(clippy::print_stdout)] // Cargo reads directives from standard output
fn main() -> Result<(), &'static str> {
    println!("cargo::rerun-if-changed=build.rs");
    match std::env::var("CARGO_CFG_TARGET_OS").as_deref() {
        Ok("linux") => Ok(()),
        _ => Err(
            "Geminga runs on Linux only: its journal relies on O_DSYNC flushing the drive. Use a Linux container or VM.",
        ),
    }
}
