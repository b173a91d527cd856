//! Reads a PKCS#12 keystore with the calls of OpenSSL that librdkafka makes, so that both accept the
//! same files.

use std::ffi::CString;
use std::{ptr, slice};

use openssl_sys as sys;

/// Why the certificates of a keystore cannot be read.
#[derive(Debug, PartialEq, Eq)]
pub enum InvalidKeystore {
    NotPkcs12,
    /// The password is wrong, or OpenSSL has not loaded the cipher.
    NotDecrypted,
}

/// Owns an object of OpenSSL, which may be null, together with the function that frees it.
struct Owned<T>(*mut T, unsafe extern "C" fn(*mut T));

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: nothing else owns the object, and OpenSSL's functions that free accept null.
        unsafe { (self.1)(self.0) }
    }
}

/// Returns the certificate of a keystore's key and those of its issuers, in PEM format. Its other
/// certificates are left out, because a keystore often serves as a truststore too. *Blocks* for some
/// milliseconds, to derive the key from the password.
///
/// # Errors
/// If librdkafka could not use the keystore either.
pub fn keystore_chain(content: &[u8], password: &str) -> Result<Vec<u8>, InvalidKeystore> {
    let chain = decrypt(content, password).map(|(own, others)| to_pem(&chain_of(own, others)));
    // librdkafka would report what is left in this thread's queue as the cause of its next error.
    // SAFETY: the function has no preconditions.
    unsafe { sys::ERR_clear_error() };
    chain
}

type Certificate = Owned<sys::X509>;

/// Returns the certificate of the key, and all others. None of them is null.
fn decrypt(
    content: &[u8],
    password: &str,
) -> Result<(Option<Certificate>, Vec<Certificate>), InvalidKeystore> {
    let length = content.len().try_into();
    let length = length.map_err(|_| InvalidKeystore::NotPkcs12)?;
    // SAFETY: the pointer is valid for `length` bytes, which are only read during the call.
    let keystore = unsafe { sys::d2i_PKCS12(ptr::null_mut(), &mut content.as_ptr(), length) };
    if keystore.is_null() {
        return Err(InvalidKeystore::NotPkcs12);
    }
    let keystore = Owned(keystore, sys::PKCS12_free);
    let password = CString::new(password).map_err(|_| InvalidKeystore::NotDecrypted)?;
    let mut key = Owned(ptr::null_mut(), sys::EVP_PKEY_free);
    let mut own = Owned(ptr::null_mut(), sys::X509_free);
    let mut stack = ptr::null_mut();
    // SAFETY: the keystore and the password are valid. The call sets each result to null or to an
    // object that the caller owns.
    let status = unsafe {
        sys::PKCS12_parse(
            keystore.0,
            password.as_ptr(),
            &mut key.0,
            &mut own.0,
            &mut stack,
        )
    };
    let stack = Owned(stack.cast(), sys::OPENSSL_sk_free);
    // SAFETY: the stack is valid or null, for which the count is negative. Freeing it does not free
    // its elements, so each gets one owner here.
    let others = unsafe {
        (0..sys::OPENSSL_sk_num(stack.0))
            .map(|index| Owned(sys::OPENSSL_sk_value(stack.0, index).cast(), sys::X509_free))
            .collect()
    };
    if status != 1 {
        return Err(InvalidKeystore::NotDecrypted);
    }
    Ok(((!own.0.is_null()).then_some(own), others))
}

fn chain_of(own: Option<Certificate>, mut others: Vec<Certificate>) -> Vec<Certificate> {
    let mut chain = Vec::from_iter(own);
    while let Some(last) = chain.last()
        && let Some(index) = others.iter().position(|other| has_issued(other, last))
    {
        chain.push(others.remove(index));
    }
    chain
}

fn has_issued(issuer: &Certificate, subject: &Certificate) -> bool {
    // SAFETY: both certificates are valid.
    unsafe { sys::X509_check_issued(issuer.0, subject.0) == sys::X509_V_OK }
}

fn to_pem(certificates: &[Certificate]) -> Vec<u8> {
    // SAFETY: the method is a static of OpenSSL.
    let buffer = Owned(unsafe { sys::BIO_new(sys::BIO_s_mem()) }, sys::BIO_free_all);
    assert!(!buffer.0.is_null(), "OpenSSL has no memory");
    for certificate in certificates {
        // SAFETY: the buffer and the certificate are valid.
        unsafe { sys::PEM_write_bio_X509(buffer.0, certificate.0) };
    }
    let mut text = ptr::null_mut();
    // SAFETY: the buffer is valid.
    let length = unsafe { sys::BIO_get_mem_data(buffer.0, &mut text) };
    match usize::try_from(length) {
        // SAFETY: `text` points to that many bytes of the buffer, which outlives the copying.
        Ok(length @ 1..) => unsafe { slice::from_raw_parts(text.cast(), length) }.to_vec(),
        _ => Vec::new(),
    }
}
