//! How the services differ, according to their API references and their users' bug reports.

/// An HTTP status and an S3 error code.
pub(crate) type Refusal = (u16, &'static str);

/// The service to imitate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    Amazon,
    MinIo,
    /// Alibaba Cloud OSS.
    Alibaba,
    /// Tencent Cloud COS.
    Tencent,
}

impl Provider {
    pub const ALL: [Self; 4] = [Self::Amazon, Self::MinIo, Self::Alibaba, Self::Tencent];

    /// The attributes of a listing's root element.
    pub(crate) fn namespace(self) -> &'static str {
        match self {
            Self::Amazon | Self::MinIo => r#" xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#,
            Self::Alibaba => r#" xmlns="http://doc.oss-cn-hangzhou.aliyuncs.com""#,
            Self::Tencent => "",
        }
    }

    /// COS documents only the first version of the listing API, which pages by marker.
    pub(crate) fn has_continuation_tokens(self) -> bool {
        self != Self::Tencent
    }

    /// The response to a bucket name in the path.
    pub(crate) fn path_style(self) -> Option<Refusal> {
        match self {
            Self::Amazon | Self::MinIo => None,
            Self::Alibaba => Some((403, "SecondLevelDomainForbidden")),
            Self::Tencent => Some((403, "PathStyleDomainForbidden")),
        }
    }

    /// The header that forbids overwriting an object, and the response if it exists.
    pub(crate) fn create_only(self) -> (&'static str, Refusal) {
        match self {
            Self::Amazon | Self::MinIo => ("if-none-match", (412, "PreconditionFailed")),
            Self::Alibaba => ("x-oss-forbid-overwrite", (409, "FileAlreadyExists")),
            // The response is assumed to be that of OSS.
            Self::Tencent => ("x-cos-forbid-overwrite", (409, "FileAlreadyExists")),
        }
    }

    /// The response to overwriting or deleting a retained object. Without one, the request succeeds
    /// and the old version keeps its space.
    pub(crate) fn retained(self) -> Option<Refusal> {
        match self {
            Self::Amazon | Self::MinIo => None,
            Self::Alibaba => Some((409, "FileImmutable")),
            // The actual code is unverified, so this is the least informative one.
            Self::Tencent => Some((403, "AccessDenied")),
        }
    }

    /// Only MinIO's response is real. The others stand for a gateway with a quota.
    pub(crate) fn full(self) -> Refusal {
        match self {
            Self::MinIo => (400, "XMinioAdminBucketQuotaExceeded"),
            Self::Amazon | Self::Alibaba | Self::Tencent => (507, "InsufficientStorage"),
        }
    }
}
