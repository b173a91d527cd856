//! Sends the few requests that librdkafka's API lacks. Only their bodies are encoded here.

use std::ffi::{c_int, c_void};
use std::ptr;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::types::RDKafkaRespErr;
use rdkafka::{ClientContext, bindings as sys};

use super::conversion::{borrow_bytes, error_code};
use super::writer_offsets::millis;

unsafe extern "C" {
    /// Defined in `crates/librdkafka/request.c`.
    fn sluice_request(
        client: *mut sys::rd_kafka_t,
        broker: i32,
        api_key: i16,
        version: i16,
        is_flexible: c_int,
        body: *const c_void,
        size: usize,
        timeout_ms: c_int,
        reply: *mut *mut c_void,
        reply_size: *mut usize,
    ) -> RDKafkaRespErr;
}

/// A request of Kafka's protocol, whose fields are added in order.
pub(crate) struct Request {
    api_key: i16,
    version: i16,
    /// Whether the version has compact lengths and tagged fields (KIP-482).
    is_flexible: bool,
    body: Vec<u8>,
}

impl Request {
    pub(crate) fn new(api_key: i16, version: i16) -> Self {
        Self {
            api_key,
            version,
            is_flexible: false,
            body: Vec::new(),
        }
    }

    pub(crate) fn flexible(api_key: i16, version: i16) -> Self {
        Self {
            is_flexible: true,
            ..Self::new(api_key, version)
        }
    }

    /// Adds a field of fixed size. `[0]` also stands for no tagged fields, and for a compact null.
    pub(crate) fn raw<const N: usize>(mut self, bytes: [u8; N]) -> Self {
        self.body.put_slice(&bytes);
        self
    }

    /// Begins an array.
    pub(crate) fn count(mut self, count: usize) -> Self {
        if !self.is_flexible {
            return self.raw((count as i32).to_be_bytes());
        }
        let mut rest = count + 1;
        while rest >= 0x80 {
            self.body.put_u8(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.raw([rest as u8])
    }

    pub(crate) fn text(self, text: &str) -> Self {
        let mut this = if self.is_flexible {
            self.count(text.len())
        } else {
            self.raw((text.len() as i16).to_be_bytes())
        };
        this.body.put_slice(text.as_bytes());
        this
    }

    pub(crate) fn nullable_text(self, text: Option<&str>) -> Self {
        match text {
            Some(text) => self.text(text),
            None if self.is_flexible => self.raw([0]),
            None => self.raw((-1_i16).to_be_bytes()),
        }
    }

    /// *Blocks.* Sends the request once, to this broker or to any.
    pub(crate) fn send<C: ClientContext>(
        &self,
        client: &Client<C>,
        broker: Option<i32>,
        wait: Duration,
    ) -> Result<Response, Code> {
        let mut reply = ptr::null_mut();
        let mut size = 0;
        // SAFETY: the client and the body live through the call. The reply is null or has `size`
        // bytes, belongs to this function, and is freed once.
        unsafe {
            let error = sluice_request(
                client.native_ptr(),
                broker.unwrap_or(-1),
                self.api_key,
                self.version,
                self.is_flexible.into(),
                self.body.as_ptr().cast(),
                self.body.len(),
                millis(wait),
                &mut reply,
                &mut size,
            );
            let body = Bytes::copy_from_slice(borrow_bytes(reply, size).unwrap_or_default());
            sys::rd_kafka_mem_free(client.native_ptr(), reply);
            let is_flexible = self.is_flexible;
            error_code(error).map_or(Ok(Response { body, is_flexible }), Err)
        }
    }
}

/// The body of a response, whose fields are taken in order. If it ends too early, the error is
/// [`Code::BadMessage`].
pub(crate) struct Response {
    body: Bytes,
    is_flexible: bool,
}

impl Response {
    pub(crate) fn take(&mut self, length: usize) -> Result<Bytes, Code> {
        let has_enough = length <= self.body.len();
        let taken = has_enough.then(|| self.body.split_to(length));
        taken.ok_or(Code::BadMessage)
    }

    /// Takes a signed integer of `length` bytes.
    pub(crate) fn int(&mut self, length: usize) -> Result<i64, Code> {
        Ok(self.take(length)?.get_int(length))
    }

    pub(crate) fn error(&mut self) -> Result<Option<Code>, Code> {
        let known = RDKafkaRespErr::try_from(self.int(2)? as i32);
        Ok(known.map_or(Some(Code::Unknown), error_code))
    }

    fn varint(&mut self) -> Result<usize, Code> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let byte = self.take(1)?[0];
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Code::BadMessage)
    }

    /// Null counts as empty.
    fn length(&mut self, fixed_size: usize) -> Result<usize, Code> {
        if self.is_flexible {
            Ok(self.varint()?.saturating_sub(1))
        } else {
            Ok(self.int(fixed_size)?.max(0) as usize)
        }
    }

    /// Takes the length of an array.
    pub(crate) fn count(&mut self) -> Result<usize, Code> {
        self.length(4)
    }

    pub(crate) fn text(&mut self) -> Result<String, Code> {
        let length = self.length(2)?;
        Ok(String::from_utf8_lossy(&self.take(length)?).into_owned())
    }

    pub(crate) fn skip_tagged_fields(&mut self) -> Result<(), Code> {
        for _ in 0..self.varint()? {
            let _tag = self.varint()?;
            let length = self.varint()?;
            self.take(length)?;
        }
        Ok(())
    }
}
