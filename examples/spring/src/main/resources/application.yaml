spring:
  main.banner-mode: "off"
  kafka:
    bootstrap-servers: ${KAFKA_SERVERS}
    security.protocol: SASL_SSL
    properties:
      sasl.mechanism: SCRAM-SHA-512
      sasl.jaas.config: >-
        org.apache.kafka.common.security.scram.ScramLoginModule required
        username="${KAFKA_USER}" password="${KAFKA_PASSWORD}";
      ssl.truststore.type: PEM
      ssl.truststore.location: ${KAFKA_CA_FILE}
    consumer:
      group-id: billing
      auto-offset-reset: earliest
logging.level.root: warn
