"""Use a SQLAlchemy Session in a transaction with the config map. Requires `pip install sqlalchemy`."""

from sqlalchemy import NullPool, create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

import coord


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "placed_orders"
    id: Mapped[int] = mapped_column(primary_key=True)


with coord.from_env(data_dir="shared") as here:
    engine = create_engine("sqlite:///example.db")
    Base.metadata.create_all(engine)
    Session = sessionmaker(engine)
    # Recovery runs in the background, so it gets connections that do not come from the application's pool.
    here.transactions.register("orders", connect=create_engine(engine.url, poolclass=NullPool).connect)
    for order in (1, 2):
        try:
            with Session() as session, here.transaction() as tx:
                tx.enlist(session, name="orders")  # before its first statement; the end of the block commits it
                session.merge(Order(id=order))
                tx.require_revision("orders/first", coord.ABSENT)
                tx.put("orders/first", order)
        except coord.TransactionAborted:
            print(f"order {order} is not the first")
    with Session() as session:
        print("orders:", session.scalars(select(Order.id)).all(), "first:", here.config["orders/first"])
    engine.dispose()
