apiVersion: v2
name: ringhold
description: A distributed in-memory cache with HTTP and Redis interfaces
type: application
version: 0.5.0
appVersion: 0.5.0
