//! Decrypts private keys of cosign: JSON with the parameters of scrypt, and a secret box of `NaCl`.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use poly1305::Poly1305;
use poly1305::universal_hash::KeyInit as _;
use salsa20::XSalsa20;
use salsa20::cipher::{KeyIvInit as _, StreamCipher as _};
use serde_json::Value;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use crate::KeyError;

/// Maximum of N × r × p of scrypt, so that a key file cannot exhaust memory. It allows 256 MiB,
/// four times as much as cosign uses.
const COST_MAX: u64 = 1 << 21;
/// Size of the key of a secret box, and of that of its Poly1305 tag.
const KEY_BYTES: usize = 32;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// A secret box, with the inputs for deriving its key from the password.
struct SecretBox {
    params: scrypt::Params,
    salt: Vec<u8>,
    nonce: [u8; NONCE_BYTES],
    tag: [u8; TAG_BYTES],
    encrypted: Vec<u8>,
}

/// Returns the private key in PKCS #8 format.
pub(crate) fn open(json: &[u8], password: &str) -> Result<Zeroizing<Vec<u8>>, KeyError> {
    let sealed = parse(json).ok_or(KeyError::Unsupported)?;
    let mut box_key = Zeroizing::new([0; KEY_BYTES]);
    scrypt::scrypt(password.as_bytes(), &sealed.salt, &sealed.params, &mut *box_key)
        .expect("the length of the key is valid");
    let mut cipher = XSalsa20::new((&*box_key).into(), &sealed.nonce.into());
    // In a secret box, the first 32 bytes of the key stream are the key of Poly1305.
    let mut tag_key = Zeroizing::new([0; KEY_BYTES]);
    cipher.apply_keystream(&mut *tag_key);
    let tag = Poly1305::new((&*tag_key).into()).compute_unpadded(&sealed.encrypted);
    if !bool::from(tag[..].ct_eq(&sealed.tag)) {
        return Err(KeyError::WrongPassword);
    }
    let mut plain = Zeroizing::new(sealed.encrypted);
    cipher.apply_keystream(&mut plain);
    Ok(plain)
}

/// `None` if the file is malformed, uses other algorithms, or exceeds [`COST_MAX`].
fn parse(json: &[u8]) -> Option<SecretBox> {
    let file: Value = serde_json::from_slice(json).ok()?;
    let kdf = &file["kdf"];
    let cipher = &file["cipher"];
    let decode_base64 = |value: &Value| BASE64_STANDARD.decode(value.as_str()?).ok();
    let parameter = |name: &str| u32::try_from(kdf["params"][name].as_u64()?).ok();
    // The parameters of scrypt: number of rounds, block size and parallelism.
    let n = parameter("N")?;
    let r = parameter("r")?;
    let p = parameter("p")?;
    let cost = (u64::from(n) * u64::from(r)).checked_mul(p.into())?;
    let is_supported = kdf["name"] == "scrypt" && cipher["name"] == "nacl/secretbox";
    if !is_supported || !n.is_power_of_two() || cost > COST_MAX {
        return None;
    }
    let content = decode_base64(&file["ciphertext"])?;
    let (tag, encrypted) = content.split_first_chunk()?;
    let log_n = n.ilog2().try_into().ok()?;
    Some(SecretBox {
        params: scrypt::Params::new(log_n, r, p).ok()?,
        salt: decode_base64(&kdf["salt"])?,
        nonce: decode_base64(&cipher["nonce"])?.try_into().ok()?,
        tag: *tag,
        encrypted: encrypted.to_vec(),
    })
}
