package host

import (
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
)

// Config configures a node.
type Config = process.Config

// GossipConfig configures node discovery.
type GossipConfig = process.GossipConfig

// GatewayMapFile is the file in a data directory in which a gateway caches the placement map.
const GatewayMapFile = storage.GatewayMapFile
