# What Dockerfiles that start from RabbitMQ's image commonly do. run.sh builds it, and any failing step fails the tests.
FROM localhost/warren

RUN touch /plugins/rabbitmq_delayed_message_exchange-4.2.0.ez "$RABBITMQ_HOME/plugins/rabbitmq_unknown-1.0.ez" && \
    chown rabbitmq:rabbitmq /opt/rabbitmq/plugins/*.ez && \
    rabbitmq-plugins enable --offline rabbitmq_delayed_message_exchange && \
    grep rabbitmq_delayed_message_exchange /etc/rabbitmq/enabled_plugins && \
    for plugin in $(rabbitmq-plugins list -q -m); do \
      gosu rabbitmq "$RABBITMQ_HOME/sbin/rabbitmq-plugins" enable --offline "$plugin" >/dev/null || exit 1; \
    done && \
    grep rabbitmq_web_stomp /etc/rabbitmq/enabled_plugins && \
    ! rabbitmq-plugins enable --offline rabbitmq_unknown 2>/tmp/error && \
    grep 'cannot be loaded' /tmp/error
