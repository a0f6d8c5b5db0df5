//! What all password methods use so that an outsider learns nothing.

/// The same for an unknown user and a wrong password, so that user names cannot be guessed.
pub(crate) const WRONG_PASSWORD: &str = "wrong user name or password";

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system has a random source");
    bytes
}
