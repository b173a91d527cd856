//! Sends the few requests that librdkafka's API lacks. Only their bodies are encoded here, with the
//! types of the [protocol](https://kafka.apache.org/protocol). A crate with all of its messages would be
//! among the largest of the build.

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

    fn raw<const N: usize>(mut self, bytes: [u8; N]) -> Self {
        self.body.put_slice(&bytes);
        self
    }

    pub(crate) fn boolean(self, value: bool) -> Self {
        self.raw([value.into()])
    }

    pub(crate) fn int8(self, value: i8) -> Self {
        self.raw(value.to_be_bytes())
    }

    pub(crate) fn int16(self, value: i16) -> Self {
        self.raw(value.to_be_bytes())
    }

    pub(crate) fn int32(self, value: i32) -> Self {
        self.raw(value.to_be_bytes())
    }

    pub(crate) fn int64(self, value: i64) -> Self {
        self.raw(value.to_be_bytes())
    }

    pub(crate) fn uuid(self, value: u128) -> Self {
        self.raw(value.to_be_bytes())
    }

    /// Ends an item of an array in a flexible version. librdkafka ends the request itself.
    pub(crate) fn no_tagged_fields(self) -> Self {
        self.raw([0])
    }

    /// Begins an array.
    pub(crate) fn count(mut self, count: usize) -> Self {
        if !self.is_flexible {
            return self.int32(count as i32);
        }
        let mut rest = count + 1;
        while rest >= 0x80 {
            self.body.put_u8(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.raw([rest as u8])
    }

    pub(crate) fn null_array(self) -> Self {
        if self.is_flexible {
            self.raw([0])
        } else {
            self.int32(-1)
        }
    }

    pub(crate) fn text(self, text: &str) -> Self {
        let mut this = if self.is_flexible {
            self.count(text.len())
        } else {
            self.int16(text.len() as i16)
        };
        this.body.put_slice(text.as_bytes());
        this
    }

    pub(crate) fn nullable_text(self, text: Option<&str>) -> Self {
        match text {
            Some(text) => self.text(text),
            None if self.is_flexible => self.raw([0]),
            None => self.int16(-1),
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
    fn take(&mut self, length: usize) -> Result<Bytes, Code> {
        let has_enough = length <= self.body.len();
        let taken = has_enough.then(|| self.body.split_to(length));
        taken.ok_or(Code::BadMessage)
    }

    pub(crate) fn boolean(&mut self) -> Result<bool, Code> {
        Ok(self.int8()? != 0)
    }

    pub(crate) fn int8(&mut self) -> Result<i8, Code> {
        Ok(self.take(1)?.get_i8())
    }

    pub(crate) fn int16(&mut self) -> Result<i16, Code> {
        Ok(self.take(2)?.get_i16())
    }

    pub(crate) fn int32(&mut self) -> Result<i32, Code> {
        Ok(self.take(4)?.get_i32())
    }

    pub(crate) fn int64(&mut self) -> Result<i64, Code> {
        Ok(self.take(8)?.get_i64())
    }

    pub(crate) fn uuid(&mut self) -> Result<u128, Code> {
        Ok(self.take(16)?.get_u128())
    }

    pub(crate) fn error(&mut self) -> Result<Option<Code>, Code> {
        let known = RDKafkaRespErr::try_from(i32::from(self.int16()?));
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
            Ok(self.take(fixed_size)?.get_int(fixed_size).max(0) as usize)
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

    pub(crate) fn bytes(&mut self) -> Result<Bytes, Code> {
        let length = self.length(4)?;
        self.take(length)
    }

    pub(crate) fn int32_array(&mut self) -> Result<Vec<i32>, Code> {
        (0..self.count()?).map(|_| self.int32()).collect()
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
