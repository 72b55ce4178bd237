package backup

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"

	"github.com/cairnstore/cairn/proto/status"
)

// The refusals that a request gets however often it is sent.
var (
	permanentCodes    = []string{"InvalidArgument", "InvalidRequest", "InvalidBucketName", "InvalidStorageClass", "EntityTooLarge", "KeyTooLongError", "NotImplemented"}
	permanentStatuses = []int{http.StatusMethodNotAllowed, http.StatusRequestEntityTooLarge, http.StatusRequestURITooLong, http.StatusNotImplemented}
)

// translateError turns an S3 error into a one-sentence status error. A task waits after an error with
// an outside cause, and fails after any other.
func (s *S3) translateError(name string, err error) error {
	var r minio.ErrorResponse
	errors.As(err, &r)
	said := strings.TrimSuffix(fmt.Sprintf("%s: %.300s", r.Code, strings.Join(strings.Fields(r.Message), " ")), ": ")
	switch r.Code {
	case minio.NoSuchKey, minio.NoSuchVersion:
		return status.Errorf(status.NotFound, "there is no %s/%s", s, name)
	case minio.NoSuchBucket:
		return outside(Missing, status.Errorf(status.Unavailable, "there is no bucket %s at %s: create it first", s.bucket, s.c.EndpointURL()))
	case "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "InvalidToken", "TokenRefreshRequired":
		return outside(Denied, status.Errorf(status.Permission, "the S3 endpoint %s rejected the credentials for bucket %s (%s)", s.c.EndpointURL(), s.bucket, r.Code))
	case "InvalidObjectState":
		return status.Errorf(status.Unsupported, "%s/%s %w, and cannot be read in its storage class: restore the repository's objects with "+
			"your provider's tools, and remove the lifecycle rule that archives them", s, name, errArchived)
	case "PathStyleDomainForbidden", "SecondLevelDomainForbidden", "VirtualHostDomainRequired":
		return status.Errorf(status.Invalid, "the S3 endpoint %s requires virtual-hosted addressing: append ?%s to the endpoint", s.c.EndpointURL(), virtualAddressing)
	case "RequestTimeTooSkewed":
		return outside(WrongClock, status.Errorf(status.Unavailable, "the S3 endpoint %s reports that this machine's clock is wrong: check it with `date -u`", s.c.EndpointURL()))
	case "AuthorizationHeaderMalformed", "PermanentRedirect":
		return status.Errorf(status.Invalid, "bucket %s is in another region (%s): set AWS_REGION to it", s.bucket, r.Message)
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return outside(Unreachable, status.Errorf(status.Unavailable, "the certificate of the S3 endpoint %s is signed by an unknown authority: add that to the system's "+
			"certificates (for a registered repository, on its hosts), or for an s3:// argument set AWS_CA_BUNDLE", s.c.EndpointURL()))
	}
	if r.StatusCode == http.StatusInsufficientStorage || strings.Contains(r.Code, "QuotaExceeded") || strings.Contains(r.Code, "StorageFull") {
		return outside(Full, status.Errorf(status.NoSpace, "bucket %s at %s is full (%s): free some space or raise its quota", s.bucket, s.c.EndpointURL(), r.Code))
	}
	if r.Code == minio.AccessDenied || r.StatusCode == http.StatusForbidden || r.StatusCode == http.StatusUnauthorized || strings.HasPrefix(r.Code, "KMS.") {
		return outside(Denied, status.Errorf(status.Permission, "the S3 endpoint %s denied access to %s/%s (%s): check the bucket's policy, the account and the credentials", s.c.EndpointURL(), s, name, said))
	}
	if slices.Contains(permanentCodes, r.Code) || slices.Contains(permanentStatuses, r.StatusCode) {
		return status.Errorf(status.Unsupported, "the S3 endpoint %s does not accept the request for %s/%s (%s): check the settings of the bucket and of any proxy in front of it", s.c.EndpointURL(), s, name, said)
	}
	return outside(Unreachable, status.Errorf(status.Unavailable, "S3 request to %s failed for %s: %v", s.c.EndpointURL(), name, err))
}
