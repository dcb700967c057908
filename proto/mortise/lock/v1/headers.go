package lockv1

import (
	"fmt"
	"strings"
)

// ClusterIDHeader is a gRPC metadata key and an HTTP header. In a request it names the cluster that the client expects;
// in a response, the cluster that the gateway serves.
const ClusterIDHeader = "mortise-cluster-id"

// RefreshCredentialHeader is a gRPC metadata key and an HTTP header. With the value "true", the client of a stream
// promises to answer StreamResponse.WantCredential.
const RefreshCredentialHeader = "mortise-refresh-credential"

// ValidateClusterID checks the format of a cluster ID. Callers prefix the error with the field name.
func ValidateClusterID(id string) error {
	if len(id) != 32 || strings.Trim(id, "0123456789abcdef") != "" {
		return fmt.Errorf("must be 32 lower-case hexadecimal digits, as shown by mortise cluster status (is %.40q)", id)
	}
	return nil
}
